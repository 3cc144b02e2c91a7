#!/bin/sh
# Installs Trireme from an unpacked release archive, and starts it with systemd or OpenRC. Can be repeated.
#
#   install.sh server [--with-agent] [--passive] [--virtual-ip IP] [--join URL --token-file FILE] [--open-firewall]
#   install.sh agent --join URL --token-file FILE [--open-firewall]
#   install.sh --uninstall [--yes] [--purge]
#
# The options are written to /etc/trireme/server.yaml or agent.yaml. For other settings, write that file
# yourself and give no options. --uninstall runs `trireme reset` with its options, then removes the program.
# --open-firewall opens ufw or firewalld for the cluster; without it, the commands are only printed.
# The program is installed in /usr/local/bin, or in /opt/bin if that is read-only.
set -eu
umask 022
archive=$(dirname "$(realpath "$0")")
etc=/etc/trireme
network_manager=/etc/NetworkManager/conf.d/trireme.conf
logrotate=/etc/logrotate.d/trireme
apparmor=/etc/apparmor.d/trireme

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

usage() {
    sed -n '2,11s/^# \{0,1\}//p' "$0" >&2
    exit 2
}

# Succeeds if FILE can be created. The `test -w` of BusyBox does not notice a read-only file system.
can_create() {
    directory=$(dirname "$1")
    while [ ! -d "$directory" ]; do directory=$(dirname "$directory"); done
    probe=$(mktemp "$directory/.trireme.XXXXXX" 2>/dev/null) && rm "$probe"
}

# Sets $program to the installed program, or else to the first place that can take it.
find_program() {
    for condition in 'test -e' can_create; do
        for program in /usr/local/bin/trireme /opt/bin/trireme; do
            if $condition $program; then return; fi
        done
    done
    fail "/usr/local/bin and /opt/bin are read-only: mount a writable file system at /opt/bin"
}

reload_network_manager() {
    [ ! -d /run/NetworkManager ] || nmcli general reload conf ||
        echo "install.sh: NetworkManager reads $network_manager at its next start" >&2
}

# Lets users start local clusters where AppArmor restricts user namespaces. AppArmor 3 cannot parse the profile.
install_apparmor_profile() {
    if [ ! -e $apparmor ] && [ -e /etc/apparmor.d/abi/4.0 ] && grep -qsx 1 /proc/sys/kernel/apparmor_restrict_unprivileged_userns; then
        install -m 644 "$archive/apparmor/trireme" $apparmor
        apparmor_parser --replace $apparmor || echo "install.sh: a local cluster needs root until $apparmor is loaded" >&2
    fi
}

# Keeps a profile that the administrator has written for another path.
remove_apparmor_profile() {
    grep -qs '^profile trireme /{usr,' $apparmor || return 0
    apparmor_parser --remove $apparmor || echo "install.sh: the AppArmor profile trireme may stay loaded until the next boot" >&2
    rm $apparmor
}

uninstall() {
    [ ! -e /usr/bin/trireme ] || fail "the Debian package is installed: run 'trireme reset', then 'apt purge trireme'"
    can_create $program || fail "nothing was changed: $program is read-only. Remount its file system with 'mount -o remount,rw'"
    "$archive/trireme" reset "$@"
    rm -f $program $program.previous $logrotate
    for name in trireme-server trireme-agent; do
        rm -f /etc/systemd/system/$name.service /etc/init.d/$name /var/log/$name.log*
    done
    [ ! -e $network_manager ] || { rm $network_manager && reload_network_manager; }
    remove_apparmor_profile
    # Other files, such as keys and the S3 credentials in server.env, may be needed to read backups.
    rm -f $etc/server.yaml $etc/agent.yaml $etc/token
    [ ! -d $etc ] || rmdir --ignore-fail-on-non-empty $etc
    [ "$manager" != systemd ] || systemctl daemon-reload
    echo "Trireme is uninstalled."
}

# Sets $config, $token_file and $open_firewall from the options.
read_options() {
    config='' token_file='' join='' open_firewall=''
    while [ $# -gt 0 ]; do
        case $role:$1 in
            server:--with-agent) config="${config}withAgent: true\n" && shift && continue ;;
            server:--passive) config="${config}passive: true\n" && shift && continue ;;
            *:--open-firewall) open_firewall=yes && shift && continue ;;
            server:--virtual-ip) config="${config}virtualIp: \"${2-}\"\n" ;;
            *:--join) join="${join:+$join, }\"${2-}\"" ;;
            *:--token-file) config="${config}tokenFile: $etc/token\n" token_file=${2-} ;;
            *) echo "install.sh: $role has no option $1" >&2 && usage ;;
        esac
        [ $# -ge 2 ] || fail "$1 needs a value"
        shift 2
    done
    [ -z "$join" ] || config="${config}join: [$join]\n"
    [ -z "$token_file" ] || [ -r "$token_file" ] || fail "cannot read $token_file"
    config=$(printf '%b' "$config" | sort)
}

# Sets $firewall to the commands that ufw or firewalld still needs, or runs them with --open-firewall.
prepare_firewall() {
    firewall=$("$archive/trireme" check firewall) || return
    [ -n "$open_firewall" ] || return 0
    sh -exc "$firewall" && firewall=''
}

# Writes the configuration, unless it exists, and checks the machine. Keeps no new file if the check fails.
configure() {
    file=$etc/$role.yaml
    if [ -e "$file" ] && [ -n "$config" ] && [ "$(cat "$file")" != "$config" ]; then
        fail "$file exists with other settings: edit it, and run this again without options"
    fi
    mkdir -p $etc
    new_files=''
    [ -e "$file" ] || { printf '%s\n' "${config:-"{}"}" >"$file" && new_files=$file; }
    if [ -n "$token_file" ] && [ "$(realpath "$token_file")" != $etc/token ]; then
        [ -e $etc/token ] || new_files="$new_files $etc/token"
        (umask 077 && cat "$token_file" >$etc/token)
    fi
    if ! prepare_firewall || ! "$archive/trireme" check; then
        # shellcheck disable=SC2086
        rm -f $new_files
        rmdir --ignore-fail-on-non-empty $etc
        fail "nothing was installed: correct the errors above, and run this again"
    fi
}

is_started() {
    case $manager in
        systemd) systemctl --quiet is-active trireme-server trireme-agent ;;
        openrc) [ -e /run/openrc/started/trireme-server ] || [ -e /run/openrc/started/trireme-agent ] ;;
    esac
}

# Installs the archive's FILE with MODE as $service.
install_service() {
    rm -f "$service"
    sed "s|/usr/local/bin/trireme|$program|" "$archive/$1" >"$service"
    chmod "$2" "$service"
}

start_with_systemd() {
    install_service "systemd/trireme-$role.service" 644
    systemctl daemon-reload
    systemctl --quiet enable "trireme-$role"
    # A server has started when it is ready.
    timeout 300 systemctl start "trireme-$role" || fail "the $role is not ready: see 'journalctl -u trireme-$role'"
}

start_with_openrc() {
    install_service openrc/trireme 755
    [ -e $logrotate ] || install -D -m 644 "$archive/openrc/logrotate" $logrotate
    rc-update --quiet add "trireme-$role" default
    rc-service --ifnotstarted "trireme-$role" start
    [ "$role" = server ] || return 0
    data=$(sed -n 's/ #.*//; s/^dataDir: *//p' $etc/server.yaml | xargs)
    # shellcheck disable=SC2016
    timeout 300 sh -c 'until "$@" >/dev/null 2>&1; do sleep 1; done' sh \
        $program admin token list --data-dir "${data:-/var/lib/trireme/server}" ||
        fail "the server is not ready: see /var/log/trireme-server.log"
}

install_and_start() {
    case $manager in
        systemd) service=/etc/systemd/system/trireme-$role.service ;;
        openrc) service=/etc/init.d/trireme-$role ;;
        *) fail "neither systemd nor OpenRC runs: start 'trireme $role' with your service manager" ;;
    esac
    can_create "$service" || fail "$service is read-only: declare a service for 'trireme $role' in the system's configuration"
    [ ! -e /usr/bin/trireme ] || fail "the Debian package is installed: use it, or remove it first"
    if [ -e $program ] && ! cmp -s "$archive/trireme" $program; then
        ! is_started || fail "another release is running: upgrade it with '$archive/trireme upgrade'"
        can_create $program || fail "$program is read-only: remount its file system with 'mount -o remount,rw'"
    fi
    # The service does the same at each start. The check reports the effect of a failure.
    if [ "$manager" = openrc ]; then
        rc-service --ifexists --ifnotstarted cgroups start || true
        mount --make-rshared / || true
    fi
    configure
    cmp -s "$archive/trireme" $program || install -D -m 755 "$archive/trireme" $program
    # A new /opt/bin inherits an SELinux type from which services cannot start.
    if [ -e /sys/fs/selinux/enforce ] && command -v restorecon >/dev/null; then restorecon "${program%/*}" $program; fi
    if [ -d /etc/NetworkManager ] && [ ! -e $network_manager ]; then
        install -D -m 644 "$archive/network-manager/trireme.conf" $network_manager
        reload_network_manager
    fi
    install_apparmor_profile
    [ -z "$firewall" ] ||
        printf '\nThe firewall is not open for the cluster. Run this again with --open-firewall, or run:\n%s\n\n' "$firewall"
    "start_with_$manager"
    echo "The $role has started. '$program status' shows its state."
}

case ${1-} in
    server | agent | --uninstall) role=$1 && shift ;;
    *) usage ;;
esac
[ "$(id -u)" = 0 ] || fail "run this as root"
[ -x "$archive/trireme" ] || fail "$archive/trireme does not exist: run the install.sh of an unpacked release archive"
manager=''
[ ! -e /run/openrc/softlevel ] || manager=openrc
[ ! -d /run/systemd/system ] || manager=systemd
find_program
if [ "$role" = --uninstall ]; then
    uninstall "$@"
else
    read_options "$@"
    install_and_start
fi
