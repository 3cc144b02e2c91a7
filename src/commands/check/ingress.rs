//! `trireme check ingress`: reports how the Ingresses of any cluster, or in files, would be served.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base::config_file::to_text;
use client::Api;
use gateway_controller::check::{Effect, Missing, Objects, Report};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::api::{ApiResource, DynamicObject, ListParams};
use serde_json::json;

use crate::commands::admin::connect::Target;
use manifests::files;
use terminal::output::OutputFormat;

/// Options of `trireme check ingress`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// File or directory with manifests, instead of a cluster; `-` for standard input. Can be repeated.
    #[arg(short = 'f', long = "filename", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Check only this namespace of the cluster; for files, the namespace of objects without one [default: that of the
    /// kubeconfig's context, else all].
    #[arg(short, long)]
    namespace: Option<String>,
    /// Check all namespaces of the cluster, also if the context names one.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// ConfigMap with the settings of ingress-nginx. It is checked, too, and applies to the Ingresses.
    #[arg(long, value_name = "NAMESPACE/NAME")]
    configmap: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    #[command(flatten)]
    target: Target,
}

/// Prints the effect of each annotation. Fails if the requests of an Ingress would be refused.
pub fn run(options: &Options) -> Result<()> {
    let settings = options
        .configmap
        .as_ref()
        .map(|name| name.split_once('/').context("--configmap must be NAMESPACE/NAME"));
    let mut objects = Objects::default();
    let settings = settings.transpose()?;
    if options.files.is_empty() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(read_cluster(options, settings, &mut objects))?;
    } else {
        // Files can be checked without access to a cluster.
        let namespace = options.target.namespace(options.namespace.as_deref()).unwrap_or_else(|error| {
            eprintln!("warning: assuming the namespace default: {error:#}");
            "default"
        });
        options.files.iter().try_for_each(|path| read_path(path, namespace, &mut objects))?;
    }
    let (reports, _) = objects.check(settings).map_err(|error| anyhow!(error))?;
    ensure!(options.files.is_empty() || !reports.is_empty(), "the files contain no Ingress");
    let count = |effect| reports.iter().filter(|report| report.effect == effect).count();
    let [works, ignored, closed] = [Effect::Works, Effect::Ignored, Effect::Closes].map(count);
    if options.output.is_structured() {
        options.output.print(&reports)?;
    } else {
        reports.iter().for_each(print);
        println!(
            "{} checked: {works} unchanged, {ignored} served with something ignored, {closed} closed",
            reports.len()
        );
    }
    if closed > 0 {
        bail!("requests would be refused for {closed} of {}", reports.len());
    }
    Ok(())
}

fn print(report: &Report) {
    // Values of any user of the cluster.
    let line = |text: String| println!("{}", text.trim_end().replace(terminal::output::controls_layout, " "));
    line(report.object.clone());
    for finding in &report.findings {
        let effect = json!(finding.effect);
        line(format!("  {:8}{} {}", effect.as_str().unwrap_or_default(), finding.subject, finding.reason));
    }
}

fn read_path(path: &Path, namespace: &str, objects: &mut Objects) -> Result<()> {
    if path.is_dir() {
        for file in files::list(path)?.keys().map(|name| path.join(name)) {
            // A directory of manifests also has other files, such as kustomization.yaml.
            let has_ingress =
                || std::fs::read(&file).map_or(true, |bytes| to_text(bytes).contains("Ingress"));
            read_path(&file, namespace, objects)
                .or_else(|error| if has_ingress() { Err(error) } else { Ok(()) })?;
        }
        return Ok(());
    }
    let mut read = || {
        let mut bytes = Vec::new();
        match path == Path::new("-") {
            true => _ = std::io::stdin().read_to_end(&mut bytes)?,
            false => bytes = std::fs::read(path)?,
        }
        let mut all = files::parse(&to_text(bytes))?.into_iter();
        all.try_for_each(|object| objects.add(object.into(), namespace)).map_err(|error| anyhow!(error))
    };
    read().with_context(|| path.display().to_string())
}

/// Only reads. Services, Secrets and ConfigMaps that the user may not read are assumed to be valid.
async fn read_cluster(
    options: &Options,
    settings: Option<(&str, &str)>,
    objects: &mut Objects,
) -> Result<()> {
    let listed = options.target.list_namespace(
        options.namespace.as_deref(),
        options.all_namespaces,
        "all namespaces",
    )?;
    let client = options.target.client()?;
    let api = |resource: &ApiResource, namespace: Option<&str>| match namespace {
        Some(namespace) => Api::<DynamicObject>::namespaced_with(client.clone(), namespace, resource),
        None => Api::all_with(client.clone(), resource),
    };
    let add = |objects: &mut Objects, resource: &ApiResource, object: DynamicObject| {
        let mut object = json!(object);
        (object["apiVersion"], object["kind"]) = (json!(resource.api_version), json!(resource.kind));
        objects.add(object, "").map_err(|error| anyhow!(error))
    };
    let services = ApiResource::erase::<Service>(&());
    for (resource, namespace, is_required) in [
        (ApiResource::erase::<Ingress>(&()), listed, true),
        (ApiResource::erase::<IngressClass>(&()), None, false),
        (services.clone(), listed, false),
    ] {
        match api(&resource, namespace).list(&ListParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 403 && !is_required => {}
            list => {
                let list = list.with_context(|| format!("list {}", resource.plural))?;
                list.into_iter().try_for_each(|object| add(objects, &resource, object))?;
            }
        }
    }
    let secrets = ApiResource::erase::<Secret>(&());
    let config_maps = ApiResource::erase::<ConfigMap>(&());
    if let Some((namespace, name)) = settings {
        let map = api(&config_maps, Some(namespace)).get(name).await;
        add(objects, &config_maps, map.with_context(|| format!("read ConfigMap {namespace}/{name}"))?)?;
    }
    for Missing { kind, namespace, name } in objects.check(settings).map_err(|error| anyhow!(error))?.1 {
        let resource = match kind {
            "Secret" => &secrets,
            "Service" => &services,
            _ => &config_maps,
        };
        match api(resource, Some(&namespace)).get(&name).await {
            Err(kube::Error::Api(status)) if status.code == 403 => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {
                objects.note_absent(Missing { kind, namespace, name })
            }
            object => {
                add(objects, resource, object.with_context(|| format!("read {kind} {namespace}/{name}"))?)?
            }
        }
    }
    Ok(())
}
