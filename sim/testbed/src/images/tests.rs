use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::Duration;

use eraft_testbed_os::tree::Content;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use serde_json::{Value, json};
use tar::EntryType::{self, Char, Directory, GNULongName, Link, Regular, Symlink};
use tar::Header;
use tempfile::TempDir;

use super::config::Document;
use super::layers::Builder;
use super::name::Name;
use super::*;
use crate::rng::Rng;

type Compress = fn(&[u8]) -> Vec<u8>;
const COMPRESSIONS: [Compress; 3] = [<[u8]>::to_vec, gzip, zstd];

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let member = |part: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(part).and_then(|()| encoder.finish()).unwrap()
    };
    bytes.chunks(3_000).flat_map(member).collect()
}

/// Several frames, each followed by a skippable one.
fn zstd(bytes: &[u8]) -> Vec<u8> {
    let frame =
        |part| [compress_to_vec(part, CompressionLevel::Fastest), b"\x50\x2a\x4d\x18\x02\0\0\0ab".to_vec()];
    bytes.chunks(3_000).flat_map(frame).flatten().collect()
}

/// Unlike the tar library's setters, this accepts any name.
fn header(kind: EntryType, path: &str, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0o4750);
    header.set_uid(7);
    header.set_gid(8);
    header.set_mtime(9);
    header.set_cksum();
    header
}

/// Each entry has the contents of a file, or the target of a link.
fn tar(entries: &[(EntryType, impl AsRef<str>, impl AsRef<[u8]>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, path, data) in entries {
        let (data, target) =
            if *kind == Regular { (data.as_ref(), &[][..]) } else { (&[][..], data.as_ref()) };
        let mut header = header(*kind, path.as_ref(), data.len() as u64);
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target);
        header.set_cksum();
        builder.append(&header, data).unwrap();
    }
    builder.into_inner().unwrap()
}

/// The contents of each file, the target of each link, and `/` for each directory.
fn flatten(tree: &Tree) -> BTreeMap<String, String> {
    let (mut all, mut pending) = (BTreeMap::new(), vec![(String::new(), Tree::ROOT)]);
    while let Some((parent, directory)) = pending.pop() {
        for (name, node) in tree.entries(directory).into_iter().flatten() {
            let path = format!("{parent}/{}", name.escape_ascii());
            let text = match &tree.nodes[*node].content {
                Content::File(..) => fs::read_to_string(tree.source(*node).unwrap()).unwrap(),
                Content::Link(target) => format!("-> {}", target.escape_ascii()),
                _ => "/".to_owned(),
            };
            all.insert(path.clone(), text);
            pending.push((path, *node));
        }
    }
    all
}

fn apply(store: &Path, layers: &[Vec<u8>]) -> std::io::Result<Tree> {
    fs::create_dir(store)?;
    let mut builder = Builder::new(store)?;
    layers.iter().try_for_each(|layer| builder.apply(&mut &layer[..]))?;
    builder.finish()
}

/// The members of an archive.
#[derive(Clone, Default)]
struct Members(Vec<(EntryType, String, Vec<u8>)>);

impl Members {
    fn file(mut self, name: &str, value: Value) -> Self {
        self.0.push((Regular, name.to_owned(), value.to_string().into_bytes()));
        self
    }

    /// Returns its descriptor.
    fn blob(&mut self, bytes: impl AsRef<[u8]>) -> Value {
        let digest = Digest::of(bytes.as_ref());
        self.0.push((Regular, format!("blobs/sha256/{}", digest.hex()), bytes.as_ref().to_vec()));
        json!({ "digest": digest })
    }

    /// Adds an image whose file `/id` has a text. Returns the descriptor of its manifest.
    fn image(&mut self, text: &str, architecture: &str, compress: Compress) -> Value {
        let (config, layer) = parts(text, architecture);
        let manifest = json!({ "config": self.blob(config), "layers": [self.blob(compress(&layer))] });
        self.blob(manifest.to_string())
    }

    /// An OCI layout with one image.
    fn layout(name: &str, text: &str, architecture: &str, compress: Compress) -> Self {
        let mut members = Self::default();
        let image = members.image(text, architecture, compress);
        members.index(&[(name, image)])
    }

    fn index(self, images: &[(&str, Value)]) -> Self {
        let named = |(name, image): &(&str, Value)| json!({ "digest": image["digest"], "annotations": { "org.opencontainers.image.ref.name": name } });
        self.file("index.json", json!({ "manifests": Vec::from_iter(images.iter().map(named)) }))
    }

    /// What `docker save` wrote before version 25. The image's layer is a link to an equal one.
    fn saved(name: &str, text: &str, compress: Compress) -> Self {
        let (config, layer) = parts(text, "amd64");
        let file = format!("{}.json", Digest::of(&config).hex());
        let link = (Symlink, "b/layer.tar".into(), b"../a/layer.tar".to_vec());
        Self(vec![(Regular, "./a/layer.tar".into(), compress(&layer)), link, (Regular, file.clone(), config)])
            .file("manifest.json", json!([{ "Config": file, "RepoTags": [name], "Layers": ["b/layer.tar"] }]))
    }
}

/// A configuration and its layer.
fn parts(text: &str, architecture: &str) -> (Vec<u8>, Vec<u8>) {
    let layer = tar(&[(Regular, "id", text)]);
    let rootfs = json!({ "diff_ids": [Digest::of(&layer)] });
    (json!({ "os": "linux", "architecture": architecture, "rootfs": rootfs }).to_string().into_bytes(), layer)
}

/// A cache, and a directory for `--images`.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        fs::create_dir(machine.path("images")).unwrap();
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn add(&self, name: &str, members: &Members) {
        fs::write(self.path("images").join(name), tar(&members.0)).unwrap();
    }

    fn lookup(&self) -> Lookup {
        let cache = Cache::new(&self.path("cache")).unwrap();
        Lookup { cache, paths: vec![self.path("images")], engines: Vec::new(), listed: Default::default() }
    }

    fn open(&self, reference: &str) -> Result<Image, ImageError> {
        self.lookup().current(reference, self.0.path(), None)
    }

    /// The text of an image's `/id`, or else the error.
    fn text(&self, reference: &str) -> String {
        self.open(reference)
            .map_or_else(|error| error.to_string(), |image| flatten(&image.tree)["/id"].clone())
    }

    #[track_caller]
    fn assert_refuses(&self, reference: &str, part: &str) {
        let error = self.open(reference).err().expect("an error").to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn layers_agree_with_a_model_that_applies_whiteouts_first() {
    let (mut rng, directory) = (Rng::new(1, "layers"), tempfile::tempdir().unwrap());
    for case in 0..300 {
        let (mut model, mut layers) = (BTreeMap::<String, String>::new(), Vec::new());
        for layer in 0..3 {
            let (mut entries, mut additions) = (Vec::new(), Vec::new());
            for number in 0..rng.below(8) {
                let parent: String = (0..rng.below(3)).map(|_| rng.pick(&["/a", "/b"])).collect();
                let (name, text) = (rng.pick(&["a", "b"]), format!("{layer}.{number}"));
                let path = format!("{parent}/{name}");
                match rng.below(6) {
                    0 => {
                        model.retain(|it, _| !it.starts_with(&path));
                        entries.push((Regular, format!("{parent}/.wh.{name}"), String::new()));
                    }
                    1 => {
                        model.retain(|it, _| !it.starts_with(&format!("{path}/")));
                        entries.push((Regular, format!("{path}/.wh..wh..opq"), String::new()));
                        additions.push((path, "/".to_owned()));
                    }
                    2 => {
                        entries.push((Directory, format!(".{path}/"), String::new()));
                        additions.push((path, "/".to_owned()));
                    }
                    _ => {
                        entries.push((Regular, path.clone(), text.clone()));
                        additions.push((path, text));
                    }
                }
            }
            for (path, text) in additions {
                model.extend((2..path.len()).step_by(2).map(|end| (path[..end].to_owned(), "/".to_owned())));
                model.retain(|it, _| text == "/" || !it.starts_with(&path));
                model.insert(path, text);
            }
            layers.push(tar(&entries));
        }
        let tree = apply(&directory.path().join(case.to_string()), &layers).unwrap();
        assert_eq!(flatten(&tree), model, "case {case}");
        let files = model.values().filter(|it| *it != "/").count();
        assert_eq!(tree.store.read_dir().unwrap().count(), files + 1, "case {case}");
    }
}

#[test]
fn layers_keep_metadata_and_resolve_links_inside_the_tree() {
    let directory = tempfile::tempdir().unwrap();
    let lower = [
        (Regular, "usr/bin/a", "old"),
        (Symlink, "bin", "/../usr/bin"),
        (Link, "b", "bin/a"),
        (Link, "c", "b"),
    ];
    let upper =
        [(Regular, "bin/a", "new"), (Regular, "../../up", ""), (Char, "null", ""), (Directory, "./", "")];
    let tree = apply(&directory.path().join("store"), &[tar(&lower), tar(&upper)]).unwrap();
    let found = Vec::from_iter(flatten(&tree).iter().map(|(path, text)| format!("{path} {text}")));
    assert_eq!(
        found,
        ["/b old", "/bin -> /../usr/bin", "/c old", "/up ", "/usr /", "/usr/bin /", "/usr/bin/a new"]
    );
    let [root, b, c, usr] = ["/", "/b", "/c", "/usr"].map(|path| tree.find(path.as_ref()).unwrap());
    let metadata =
        |node: usize| (tree.nodes[node].permissions, tree.nodes[node].owner, tree.nodes[node].modified);
    assert_eq!(b, c);
    assert_eq!([root, b, usr].map(metadata), [(0o4750, (7, 8), 9), (0o4750, (7, 8), 9), (0o755, (0, 0), 0)]);
}

#[test]
fn layer_may_end_anywhere_after_the_bytes_of_its_last_file() {
    let (directory, layer) = (tempfile::tempdir().unwrap(), tar(&[(Regular, "a", "text")]));
    for length in [515, 516, 600, 1024, 1536] {
        let result = apply(&directory.path().join(length.to_string()), &[layer[..length].to_vec()]);
        let text = result.ok().map(|tree| flatten(&tree)["/a"].clone());
        assert_eq!(text.as_deref(), (length >= 516).then_some("text"), "{length}");
    }
}

#[test]
fn layers_with_random_names_and_links_write_only_numbered_files() {
    let (mut rng, directory, mut accepted) = (Rng::new(2, "links"), tempfile::tempdir().unwrap(), 0);
    let (store, outside) = (directory.path().join("store"), directory.path().join("a"));
    fs::write(&outside, "real").unwrap();
    for _ in 0..500 {
        let mut path =
            || (0..=rng.below(3)).map(|_| rng.pick(&["a", "a", "b", "..", "", ".wh.a"])).collect::<Vec<_>>();
        let kinds = [Symlink, Directory, Symlink, Regular, Regular, Link];
        let entries = kinds.map(|kind| (kind, path().join("/") + "/a", path().join("/") + "/a"));
        if let Ok(tree) = apply(&store, &[tar(&entries[..5]), tar(&entries[3..])]) {
            assert!(flatten(&tree).iter().all(|(path, text)| !path.contains('.') && text != "real"));
            accepted += 1;
        }
        for entry in store.read_dir().unwrap().map(Result::unwrap) {
            assert!(
                entry.file_type().unwrap().is_file()
                    && entry.file_name().to_str().unwrap().parse::<u32>().is_ok()
            );
        }
        fs::remove_dir_all(&store).unwrap();
        assert_eq!(
            (directory.path().read_dir().unwrap().count(), fs::read(&outside).unwrap()),
            (1, b"real".into())
        );
    }
    assert!((20..480).contains(&accepted), "{accepted}");
}

#[test]
fn layers_beyond_a_limit_are_refused_before_they_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let mut builder = Builder::new(directory.path()).unwrap();
    let endless = |kind| {
        std::io::Read::chain(std::io::Cursor::new(*header(kind, "a", 1 << 40).as_bytes()), std::io::repeat(1))
    };
    assert_eq!(builder.apply(&mut endless(GNULongName)).unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(builder.apply(&mut endless(Regular)).unwrap_err().kind(), ErrorKind::FileTooLarge);
    builder.usage = limits::Usage { files: limits::FILES_MAX - 2, bytes: 0 };
    assert_eq!(
        builder.apply(&mut &tar(&[(Regular, "a/b/c", "")])[..]).unwrap_err().kind(),
        ErrorKind::FileTooLarge
    );
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}

#[test]
fn all_formats_and_compressions_give_the_same_image() {
    let digest = Digest::of(&parts("text", "amd64").0).to_string();
    for (inner, outer) in COMPRESSIONS.into_iter().flat_map(|inner| COMPRESSIONS.map(|outer| (inner, outer)))
    {
        let layout = Members::layout("app:1", "text", "amd64", inner);
        let [config, layer] = [0, 1].map(|place| &layout.0[place].1);
        let both = layout
            .clone()
            .file("manifest.json", json!([{ "Config": config, "RepoTags": null, "Layers": [layer] }]));
        for members in [&layout, &both, &Members::saved("app:1", "text", inner)] {
            let machine = Machine::new();
            fs::write(machine.path("images/file"), outer(&tar(&members.0))).unwrap();
            assert_eq!([machine.text("app:1"), machine.text("./images/file")], ["text"; 2]);
            assert_eq!(machine.open("app:1").unwrap().digest, digest);
        }
    }
    let machine = Machine::new();
    for (_, name, bytes) in Members::layout("16", "layout", "amd64", gzip).0 {
        fs::create_dir_all(machine.path("images/postgres/blobs/sha256")).unwrap();
        fs::write(machine.path("images/postgres").join(name), bytes).unwrap();
    }
    assert_eq!(machine.text("postgres:16"), "layout");
}

#[test]
fn archive_with_random_edits_is_refused_or_gives_the_same_image() {
    let (mut rng, mut refused) = (Rng::new(3, "edits"), 0);
    for _ in 0..600 {
        let (machine, compress) = (Machine::new(), rng.pick(&COMPRESSIONS));
        let mut members = rng
            .pick(&[Members::layout("a", "text", "amd64", compress), Members::saved("a", "text", compress)]);
        let (place, is_inside) = (rng.below(members.0.len() as u64) as usize, rng.percent(60));
        let is_link = members.0[place].0 == Symlink;
        let mut edit = |bytes: &mut Vec<u8>| match rng.below(bytes.len() as u64) as usize {
            at if rng.percent(20) => bytes.truncate(at),
            at => bytes[at] ^= 1 << rng.below(8),
        };
        let bytes = if is_inside && !is_link {
            edit(&mut members.0[place].2);
            tar(&members.0)
        } else {
            let mut bytes = compress(&tar(&members.0));
            edit(&mut bytes);
            bytes
        };
        fs::write(machine.path("a.tar"), bytes).unwrap();
        match machine.open("a.tar") {
            Ok(image) => {
                assert_eq!(image.digest, Digest::of(&parts("text", "amd64").0).to_string());
                assert_eq!(flatten(&image.tree), [("/id".into(), "text".into())].into());
            }
            Err(_) => refused += 1,
        }
    }
    assert!((300..590).contains(&refused), "{refused}");
}

#[test]
fn changed_blob_is_refused_for_its_digest_and_leaves_nothing_in_the_cache() {
    // The fifth byte of a gzip stream is in its time stamp, and the first file of a tar stream begins at byte 512.
    for (compress, member, at) in [(COMPRESSIONS[0], 1, 512), (gzip, 1, 4), (gzip, 0, 20), (gzip, 2, 5)] {
        let (machine, mut members) = (Machine::new(), Members::layout("a", "text", "amd64", compress));
        members.0[member].2[at] ^= 1;
        machine.add("a.tar", &members);
        machine.assert_refuses("images/a.tar", "its digest is sha256:");
        assert!(machine.path("cache/images-1").read_dir().unwrap().all(|it| it.unwrap().path().is_file()));
    }
}

#[test]
fn index_gives_the_image_for_this_platform_by_its_tag_and_by_each_digest() {
    let (machine, mut members) = (Machine::new(), Members::default());
    let [arm, mut newer, amd, attestation] =
        [("arm", "arm64"), ("v3", "amd64"), ("amd", "amd64"), ("", "amd64")]
            .map(|(text, architecture)| members.image(text, architecture, gzip));
    newer["platform"] = json!({ "variant": "v3" });
    let annotations = json!({ "vnd.docker.reference.type": "attestation-manifest" });
    let attestation = json!({ "digest": attestation["digest"], "annotations": annotations });
    let absent = json!({ "digest": Digest::of(b"not saved") });
    let all = members.blob(json!({ "manifests": [attestation, absent, arm, newer, amd] }).to_string());
    let foreign = members.blob(json!({ "manifests": [absent, arm, attestation] }).to_string());
    let other = members.image("other", "amd64", zstd);
    machine.add("a.tar", &members.index(&[("a:1", all.clone()), ("a:arm", foreign), ("b:1", other)]));
    let [all, amd] = [all, amd].map(|it| it["digest"].as_str().unwrap().to_owned());
    for reference in ["a:1", &format!("a@{all}"), &format!("a:2@{amd}"), &machine.open("a:1").unwrap().digest]
    {
        assert_eq!(machine.text(reference), "amd");
    }
    assert_eq!(machine.text("b:1"), "other");
    machine.assert_refuses("a:arm", "is for linux/arm64, but");
    machine.assert_refuses("images/a.tar", "can mean several images");
    machine.assert_refuses(&format!("a@{}", Digest::of(b"")), "--preserve-digests");
}

#[test]
fn name_is_found_in_each_spelling_unless_two_images_claim_it() {
    let machine = Machine::new();
    let names =
        ["docker.io/library/db:latest", "localhost/built:1", "host:5000/team/db:1", "localhost/db", "db"];
    for (number, name) in names.into_iter().enumerate() {
        machine.add(&number.to_string(), &Members::saved(name, &(number % 4).to_string(), gzip));
    }
    fs::write(machine.path("images/broken.tar"), "text").unwrap();
    for reference in ["db", "db:latest", "library/db", "docker.io/db", "index.docker.io/library/db:latest"] {
        assert_eq!(machine.text(reference), "0");
    }
    assert_eq!([machine.text("built:1"), machine.text("host:5000/team/db:1")], ["1", "2"]);
    machine.assert_refuses("team/db:1", "`docker pull --platform linux/amd64 team/db:1`");
    machine.assert_refuses("images/broken.tar", "not a tar archive");
    machine.assert_refuses("--help", "not a valid image name");
    let error =
        machine.lookup().current("app", machine.0.path(), Some("docker compose build")).err().unwrap();
    assert!(error.to_string().contains("build it with `docker compose build`"), "{error}");
    machine.add("4", &Members::saved("db", "rebuilt", gzip));
    ["images/0", "images/4"].into_iter().for_each(|archive| machine.assert_refuses("db", archive));
}

#[test]
fn name_from_random_text_is_rejected_or_prints_as_a_plain_word() {
    let (mut rng, digest, mut accepted) = (Rng::new(4, "names"), Digest::of(b"").to_string(), 0);
    let pieces = ["a", "a", "B", "1", "/", ":", ".", "-", "@", " ", "é", "$", "library/", &digest];
    for _ in 0..5_000 {
        let text: String = (0..rng.below(6)).map(|_| rng.pick(&pieces)).collect();
        let Some(name) = Name::parse(&text) else { continue };
        let word = name.to_string();
        assert!(!word.starts_with('-') && !word.contains([' ', '$', 'é']), "{text}");
        assert_eq!(Name::parse(&word), Some(name), "{text}");
        accepted += 1;
    }
    assert!(accepted > 300, "{accepted}");
}

#[test]
fn cache_is_shared_by_concurrent_readers_and_repairs_what_a_kill_or_a_power_loss_leaves() {
    let machine = Machine::new();
    machine.add("a.tar", &Members::saved("a", "text", gzip));
    fs::create_dir_all(machine.path("cache/images-1/partial/1")).unwrap();
    std::thread::scope(|scope| {
        (0..8).for_each(|_| drop(scope.spawn(|| assert_eq!(machine.text("a"), "text"))))
    });
    let Image { tree, digest, .. } = machine.open("a").unwrap();
    for file in [tree.source(1).unwrap(), tree.store.join("index-2")] {
        let bytes = fs::read(&file).unwrap();
        fs::remove_file(&file).and_then(|()| fs::write(&file, &bytes[1..])).unwrap();
        assert_eq!(machine.text("a"), "text");
    }
    fs::remove_file(machine.path("images/a.tar")).unwrap();
    assert!(machine.lookup().recorded("a", machine.0.path(), &digest).is_ok());
}

#[test]
fn configuration_accepts_null_and_each_form_of_health_check() {
    let read = |config: Value| {
        Document::parse(json!({ "config": config }).to_string().as_bytes()).unwrap().into_config()
    };
    let config =
        read(json!({ "Entrypoint": [""], "Cmd": null, "Env": ["A=b=c", "D"], "Volumes": { "/v": {} } }));
    assert!(config.entrypoint.is_empty() && config.command.is_empty());
    assert_eq!((config.environment, config.volumes), (vec![("A".into(), "b=c".into())], vec!["/v".into()]));
    for (test, words) in [("CMD", &["a"][..]), ("CMD-SHELL", &["/bin/sh", "-c", "a"]), ("NONE", &[])] {
        let config = read(json!({ "Healthcheck": { "Test": [test, "a"], "Interval": 2_000_000_000 } }));
        assert_eq!(config.healthcheck, words);
        assert_eq!(config.health.interval, Some(Duration::from_secs(2)));
    }
}

#[test]
fn bind_mount_depends_on_contents_but_not_on_its_location_or_on_artifacts() {
    let [first, second] = [(); 2].map(|()| {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a"), "one").unwrap();
        symlink("/etc/passwd", directory.path().join("link")).unwrap();
        directory
    });
    fs::create_dir_all(second.path().join("target/testbed")).unwrap();
    let (tree, hash) = tree_of(first.path()).unwrap();
    assert_eq!(
        flatten(&tree),
        [("/a".into(), "one".into()), ("/link".into(), "-> /etc/passwd".into())].into()
    );
    assert_eq!(tree_of(second.path()).unwrap().1, hash);
    fs::write(second.path().join("a"), "two").unwrap();
    fs::set_permissions(first.path().join("a"), fs::Permissions::from_mode(0o700)).unwrap();
    assert!([&first, &second].iter().all(|it| tree_of(it.path()).unwrap().1 != hash));
    assert_eq!(tree_of(&first.path().join("a")).unwrap().0.source(Tree::ROOT), Some(first.path().join("a")));
    assert!(flatten(&tree_of(&first.path().join("missing")).unwrap().0).is_empty());
    assert!(tree_of("/proc".as_ref()).is_err());
}
