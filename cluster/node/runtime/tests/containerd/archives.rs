//! Generates archives as `docker save`, Podman, skopeo, BuildKit, crane, Bazel and Nix write them.

use serde_json::{Value, json};

use super::dice::Dice;
use super::documents::{Image, digest, digest_of, encode};
use super::tar_writer::{Dialect, Entry};

#[derive(Default)]
pub struct Archive {
    entries: Vec<Entry>,
    /// Entries of `manifest.json` and of `index.json`.
    list: Vec<Value>,
    index: Vec<Value>,
    /// References to look up: ours, and the one that means the same image to containerd.
    pub references: Vec<(String, String)>,
}

impl Archive {
    pub fn generate(dice: &mut Dice) -> Archive {
        let mut archive = Archive::default();
        let format = dice.one_of(&["docker save", "OCI layout", "OCI layout", "both formats"]);
        for number in 0..=dice.below(2) {
            let image = Image::generate(dice);
            let repository = format!(
                "{}seed{}-{number}",
                dice.pick(&["", "team/", "localhost/", "reg.example:5000/a/"]),
                dice.seed
            );
            let mut names: Vec<String> =
                (0..dice.pick(&[0, 1, 1, 1, 2])).map(|tag| format!("{repository}:v{tag}")).collect();
            if format != "docker save" && dice.habit("name with a digest", 6) {
                names.push(format!("{repository}@{}", digest_of(&image.top)));
            }
            dice.habits.extend(names.is_empty().then_some("no name"));
            if format != "OCI layout" {
                archive.add_to_list(dice, &image, &names, format == "both formats");
            }
            if format != "docker save" {
                archive.add_to_layout(dice, &image, &names);
            }
            let id = (!names.is_empty()).then(|| digest_of(&image.config).to_owned());
            archive
                .references
                .extend(names.into_iter().chain(id).chain([repository]).map(|name| (name.clone(), name)));
        }
        archive
    }

    pub fn write(&self, dice: &mut Dice) -> Vec<u8> {
        let mut entries = self.entries.clone();
        if dice.habit("missing file", 30) {
            entries.retain(|entry| entry.kind == b'0' && !entry.data.windows(4).any(|word| word == b"seed"));
        }
        let mut lists = Vec::new();
        if !self.list.is_empty() {
            lists.push(Entry::new(b'0', "manifest.json", &encode(dice, &json!(self.list))));
        }
        if !self.index.is_empty() {
            lists.push(Entry::new(
                b'0',
                "index.json",
                &encode(dice, &json!({"schemaVersion": 2, "manifests": self.index})),
            ));
            lists.push(Entry::new(b'0', "oci-layout", br#"{"imageLayoutVersion": "1.0.0"}"#));
        }
        let at = dice.pick(&[0, entries.len()]);
        entries.splice(at..at, lists);
        if dice.habit("archive of a directory", 4) {
            entries
                .iter_mut()
                .filter(|entry| entry.kind == b'0')
                .for_each(|entry| entry.path.insert_str(0, "./"));
            entries.insert(0, Entry::new(b'5', ".", b""));
        }
        Dialect::PLAIN.write(&entries)
    }

    fn add_file(&mut self, path: String, data: &[u8]) -> String {
        self.entries.push(Entry::new(b'0', &path, data));
        path
    }

    fn add_to_list(&mut self, dice: &mut Dice, image: &Image, names: &[String], has_layout: bool) {
        let blob = |descriptor: &Value| &image.blobs[digest_of(descriptor)].1;
        let id = digest_of(&image.config);
        let style = if has_layout {
            ""
        } else {
            dice.one_of(&["directories of layers", "links to layers", "compressed layers"])
        };
        let config = match style {
            "" => blob_path(id),
            "compressed layers" => self.add_file(id.to_owned(), blob(&image.config)),
            _ => self.add_file(format!("{}.json", &id[7..]), blob(&image.config)),
        };
        let mut layers = Vec::new();
        for (number, (tar, descriptor)) in image.tars.iter().zip(&image.layers).enumerate() {
            let hex = &digest(tar)[7..];
            let path = format!("{}{number}/layer.tar", &id[7..]);
            layers.push(match style {
                "" => blob_path(digest_of(descriptor)),
                "compressed layers" => {
                    self.add_file(format!("{}.tar.gz", &digest_of(descriptor)[7..]), blob(descriptor))
                }
                "links to layers" => {
                    let link = format!("../{}", self.add_file(format!("{hex}.tar"), tar));
                    self.entries.push(Entry { link, ..Entry::new(b'2', &path, b"") });
                    path
                }
                _ => self.add_file(path, tar),
            });
        }
        let tags: Vec<&String> = names.iter().filter(|name| !name.contains('@')).collect();
        self.list.push(
            json!({"Config": config, "RepoTags": (!tags.is_empty()).then_some(tags), "Layers": layers}),
        );
    }

    fn add_to_layout(&mut self, dice: &mut Dice, image: &Image, names: &[String]) {
        for (digest, (_, bytes)) in &image.blobs {
            self.add_file(blob_path(digest), bytes);
        }
        for name in names {
            let full = runtime::image::normalize(name).expect("a valid name");
            let mut entry = image.top.clone();
            entry["annotations"] = match dice.habit("name in ref.name", 2) {
                true => json!({"org.opencontainers.image.ref.name": full}),
                false => json!({"io.containerd.image.name": full, "org.opencontainers.image.ref.name": "v0"}),
            };
            self.index.push(entry);
            // k3s adds this name to the images that it imports.
            let repository = runtime::image::repository(name).expect("a valid name");
            self.references.push((format!("{repository}@{}", digest_of(&image.top)), full));
        }
        if names.is_empty() {
            let mut entry = image.top.clone();
            entry["annotations"] =
                dice.pick(&[Value::Null, json!({"org.opencontainers.image.ref.name": "latest"})]);
            self.index.push(entry);
        }
    }
}

fn blob_path(digest: &str) -> String {
    format!("blobs/sha256/{}", &digest[7..])
}
