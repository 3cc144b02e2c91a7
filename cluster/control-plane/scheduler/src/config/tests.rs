use super::*;
use crate::plugin_set::Plugin;
use tokio::sync::watch;

fn text(body: &str) -> String {
    format!("apiVersion: {API_VERSION}\nkind: {KIND}\n{body}")
}

fn with_plugins(plugins: &str) -> Arc<Profile> {
    Config::parse(&text(&format!("profiles: [{{plugins: {plugins}}}]"))).unwrap().profiles.remove(0)
}

#[test]
fn extension_points_override_multi_point_and_the_defaults() {
    use Plugin::TaintToleration as Taints;
    // Plugins, and whether the filter of taints is enabled, with the weight of their score.
    for (plugins, expected) in [
        ("{}", (true, 3)),
        ("{score: {disabled: [{name: '*'}]}}", (true, 0)),
        ("{filter: {disabled: [{name: TaintToleration}]}}", (false, 3)),
        ("{multiPoint: {enabled: [{name: TaintToleration, weight: 7}]}}", (true, 7)),
        ("{multiPoint: {disabled: [{name: TaintToleration}]}}", (false, 0)),
        (
            "{multiPoint: {disabled: [{name: TaintToleration}]}, score: {enabled: [{name: TaintToleration}]}}",
            (false, 1),
        ),
        (
            "{multiPoint: {disabled: [{name: '*'}], enabled: [{name: PrioritySort}, {name: DefaultBinder}]}}",
            (false, 0),
        ),
    ] {
        let profile = with_plugins(plugins);
        assert_eq!((profile.has(Taints), profile.weight(Taints)), expected, "{plugins}");
    }
    assert!(
        !with_plugins("{postFilter: {disabled: [{name: DefaultPreemption}]}}").has(Plugin::DefaultPreemption)
    );
}

#[test]
fn errors_name_the_field() {
    let args =
        |name: &str, args: &str| format!("profiles: [{{pluginConfig: [{{name: {name}, args: {args}}}]}}]");
    for (body, expected) in [
        ("profile: []".to_owned(), "unknown field `profile`"),
        (
            "percentageOfNodesToScore: 101".to_owned(),
            "percentageOfNodesToScore: 101 is not between 0 and 100",
        ),
        ("podInitialBackoffSeconds: 11".to_owned(), "podInitialBackoffSeconds: must be"),
        (
            "profiles: [{}, {}]".to_owned(),
            "profiles[1].schedulerName: \"default-scheduler\": each profile needs its own name",
        ),
        (
            "profiles: [{plugins: {scores: {}}}]".to_owned(),
            "profiles[0].plugins.scores: unknown extension point",
        ),
        (
            "profiles: [{plugins: {score: {enabled: [{name: Coscheduling}]}}}]".to_owned(),
            "score: unknown plugin \"Coscheduling\"",
        ),
        (
            "profiles: [{plugins: {score: {enabled: [{name: NodePorts}]}}}]".to_owned(),
            "NodePorts does not extend",
        ),
        (
            "profiles: [{plugins: {multiPoint: {disabled: [{name: '*'}]}}}]".to_owned(),
            "queueSort: plugin PrioritySort is required",
        ),
        (
            args("NodeResourcesFit", "{scoring: {}}"),
            "profiles[0].pluginConfig[0].args.scoring: unknown argument",
        ),
        (
            args("NodeResourcesFit", "{scoringStrategy: {type: Most}}"),
            "args.scoringStrategy.type: \"Most\": use LeastAllocated",
        ),
        (
            args(
                "NodeResourcesFit",
                "{scoringStrategy: {type: RequestedToCapacityRatio, requestedToCapacityRatio: {shape: []}}}",
            ),
            "shape: needs points in ascending order",
        ),
        (
            args("NodeAffinity", "{addedAffinity: {required: {}}}"),
            "args.addedAffinity: unknown field required",
        ),
        (
            args(
                "PodTopologySpread",
                "{defaultConstraints: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: ScheduleAnyway}]}",
            ),
            "args.defaultingType: use List",
        ),
        ("extenders: [{urlPrefix: 'host:80'}]".to_owned(), "extenders[0].urlPrefix: must be like http://"),
        (
            "extenders: [{urlPrefix: 'http://localhost', prioritizeVerb: p}]".to_owned(),
            "extenders[0].weight: must be positive",
        ),
        ("extenders: [{urlPrefix: 'https://localhost'}]".to_owned(), "extenders[0].tlsConfig: set caFile"),
    ] {
        let error = Config::parse(&text(&body)).err().expect(&body).to_string();
        assert!(error.contains(expected), "{body}: {error}");
    }
    assert!(Config::parse("kind: Other").err().unwrap().to_string().contains(API_VERSION));
}

#[test]
fn settings_without_effect_get_warnings() {
    let body = "leaderElection: {leaderElect: true}\npercentageOfNodesToScore: 50\nprofiles:
- schedulerName: other
  plugins: {preFilter: {disabled: [{name: NodePorts}]}}
  pluginConfig: [{name: DynamicResources, args: {kind: DynamicResourcesArgs, filterTimeout: 1s}}]";
    let warnings = Config::parse(&text(body)).unwrap().warnings;
    let fields: Vec<_> = warnings.iter().filter_map(|warning| warning.split(':').next()).collect();
    let of_profile =
        ["profiles[0].plugins.preFilter", "profiles[0].pluginConfig[0].args.filterTimeout", "profiles"];
    assert_eq!(fields, [&["leaderElection", "percentageOfNodesToScore"][..], &of_profile].concat());
}

#[tokio::test(start_paused = true)]
async fn a_changed_file_is_applied_unless_it_is_invalid() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |body: &str| std::fs::write(file.path(), text(body)).unwrap();
    write("");
    let (sender, mut config) = watch::channel(Arc::new(Config::read(file.path()).unwrap()));
    let is_valid = prometheus::IntGauge::new("valid", "Valid.").unwrap();
    tokio::spawn(reload::follow(sender, is_valid.clone()));
    for (body, is_applied) in [
        ("profiles: [{schedulerName: a}]", true),
        ("profiles: 1", false),
        ("profiles: [{schedulerName: a}, {}]", true),
    ] {
        write(body);
        let has_changed = tokio::time::timeout(Duration::from_secs(60), config.changed()).await.is_ok();
        assert_eq!((has_changed, is_valid.get() == 1), (is_applied, is_applied), "{body}");
        assert!(config.borrow().profile("a").is_some());
    }
}
