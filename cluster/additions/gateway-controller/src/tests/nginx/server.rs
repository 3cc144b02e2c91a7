//! Runs nginx.

use std::process::{Child, Command};
use test_support::{debian, wait};

pub struct Nginx {
    process: Child,
    _directory: tempfile::TempDir,
}

impl Drop for Nginx {
    fn drop(&mut self) {
        _ = (self.process.kill(), self.process.wait());
    }
}

impl Nginx {
    /// `http` has the directives of that block.
    pub async fn start(http: &str, files: &[(&str, &str)]) -> Self {
        let module = debian::file(
            "/usr/lib/nginx/modules/ngx_http_headers_more_filter_module.so",
            "libnginx-mod-http-headers-more-filter",
        );
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
        let text = format!(
            "load_module {}; daemon off; master_process off; pid pid; error_log stderr emerg; events {{}}
             http {{ access_log off; root empty; server_names_hash_max_size 4096; {}\n{http} }}",
            module.display(),
            paths.concat()
        );
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in files.iter().chain([&("nginx.conf", text.as_str())]) {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let mut command = Command::new(debian::program("nginx", "nginx"));
        command.args(["-p", ".", "-e", "stderr", "-c", "nginx.conf"]).current_dir(&directory);
        // nginx writes this file after it has opened all ports.
        let pid_file = directory.path().join("pid");
        let mut nginx = Self { process: command.spawn().unwrap(), _directory: directory };
        wait::until_async("nginx", async || {
            assert!(nginx.process.try_wait().unwrap().is_none(), "nginx has refused its configuration");
            pid_file.exists()
        })
        .await;
        nginx
    }
}
