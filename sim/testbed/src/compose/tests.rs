use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::node::Position;
use super::variables::Context;
use super::*;
use crate::description::test_file;
use crate::rng::Rng;

const VALID: &str = r#"name: shop
x-common: &common
  image: app:${TAG:-1.0}
  restart: unless-stopped
  environment: &variables
    VERSION: 1.10
    DEBUG: True
services:
  web:
    <<: *common
    command: serve --root "/srv/a b" $$HOME
    environment:
      <<: *variables
      DEBUG: no
      FROM_SHELL:
      MISSING:
    ports: ["80:80"]
    links: [db:database]
    extra_hosts: ["primary=10.5.0.2"]
    depends_on:
      Set_up: {condition: service_completed_successfully}
    volumes: [./site/:/srv/:ro, /cache, {type: tmpfs, target: /run}]
    deploy: {replicas: 2}
    x-eraft: {check: true, restart: false, aliases: [www]}
  db:
    build: .
    container_name: shop-db
    networks:
      back: {ipv4_address: 10.5.0.2, aliases: [sql]}
    healthcheck: {test: ping || exit 1, interval: 1.5s, retries: 40, start_period: 1m}
    post_start: [{command: seed 1}]
    volumes: [data:/data]
    configs: [{source: settings, target: /etc/db.conf}]
  Set_up:
    image: busybox
    entrypoint: ""
    command: [
      sleep, 1
    ]
networks: {back: }
volumes: {data: }
configs: {settings: {content: "a=$FROM_SHELL"}}
x-eraft: {faults: [net.*], invocations: 3}
"#;

fn shell() -> Values {
    [("FROM_SHELL", "shell"), ("EMPTY", "")].map(|(name, value)| (name.into(), value.into())).into()
}

/// Writes files into a directory, and reads those that are `named`. Messages lack the directory.
fn read_in(directory: &TempDir, files: &[(&str, &str)], named: &[&str]) -> Result<Composed, String> {
    let root = format!("{}/", directory.path().display());
    for (name, text) in files {
        std::fs::create_dir_all(parent(&directory.path().join(name))).unwrap();
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let paths: Vec<_> = named.iter().map(|name| format!("{root}{name}")).collect();
    let composed = match files.iter().find(|(name, _)| *name == named[0] && name.ends_with(".toml")) {
        Some((_, text)) => Composed::of_test_file(
            &paths[0],
            &test_file::parse(text).ok().unwrap(),
            &Outline::new(text),
            shell(),
        ),
        None => Composed::of_files(&Vec::from_iter(paths.iter().map(String::as_str)), shell()),
    };
    let checked = composed.and_then(|it| {
        let config = it.test.check().and_then(|()| it.test.config("test", Vec::new()));
        config.map_err(|invalid| it.locate(invalid)).map(|_| it)
    });
    let mut composed = checked.map_err(|error| error.to_string().replace(&root, ""))?;
    composed.warnings.iter_mut().for_each(|warning| warning.text = warning.text.replace(&root, ""));
    Ok(composed)
}

fn read(files: &[(&str, &str)], named: &[&str]) -> Result<Composed, String> {
    read_in(&TempDir::new().unwrap(), files, named)
}

#[track_caller]
fn assert_keys(composed: &Composed, table: usize, expected: Value) {
    let found = serde_json::to_value(&composed.test.hosts[table]).unwrap();
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(&found[key], value, "{key}");
    }
}

#[test]
fn services_become_tables_in_their_order() {
    let composed = read(&[("c.yaml", VALID)], &["c.yaml"]).unwrap();
    let web = json!({
        "name": "web", "image": "app:1.0", "count": 2, "restart": false, "check": "true",
        "command": ["serve", "--root", "/srv/a b", "$HOME"],
        "env": {"VERSION": "1.10", "DEBUG": "no", "FROM_SHELL": "shell"},
        "depends_on": {"db": "started", "Set_up": "completed"},
        "volumes": [":/cache:rw", "././site:/srv:ro"], "tmpfs": ["/run"], "aliases": ["www"],
    });
    let db = json!({
        "image": "shop-db", "address": "10.5.0.2", "aliases": ["primary", "database", "shop-db", "sql"],
        "healthcheck": ["/bin/sh", "-c", "ping || exit 1"], "health_interval": "1s 500ms",
        "post_start": [["seed", "1"]], "volumes": ["data:/data:rw"], "files": {"/etc/db.conf": "a=shell"},
    });
    let set_up = json!({"entrypoint": [], "command": ["sleep", "1"], "aliases": ["shop-Set_up-1"]});
    [web, db, set_up].into_iter().enumerate().for_each(|(table, keys)| assert_keys(&composed, table, keys));
    let test = &composed.test;
    assert_eq!((test.invocations, test.command_timeout()), (Some(3), Duration::from_secs(120)));
    assert!(test.hosts[1].service.clone().unwrap().build.unwrap().ends_with("c.yaml build db"));
    assert_eq!(
        Vec::from_iter(composed.warnings.iter().map(|it| &it.text)),
        [
            "c.yaml: ignored in the simulation: ports (line 17), build (line 26), the isolation of networks (line 28)",
            "c.yaml: taken from your environment, so a replay needs the same values: FROM_SHELL (line 15)",
        ]
    );
}

#[test]
fn restart_policy_keeps_its_limit() {
    for (keys, expected) in [
        ("restart: 'on-failure:3'", json!("on-failure:3")),
        ("restart: 'on-failure:0'", json!("on-failure")),
        ("deploy: {restart_policy: {condition: on-failure, max_attempts: 2}}", json!("on-failure:2")),
        ("deploy: {restart_policy: {max_attempts: 2}}", json!("true:2")),
        ("deploy: {restart_policy: {condition: none, max_attempts: 2}}", json!(false)),
        ("restart: 'on-failure:3', x-eraft: {restart: true}", json!(true)),
    ] {
        let text = format!("services: {{app: {{image: app, {keys}}}}}");
        let composed = read(&[("c.yaml", &text)], &["c.yaml"]).unwrap();
        assert_keys(&composed, 0, json!({"restart": expected}));
        assert_eq!(composed.warnings, [], "{keys}");
    }
}

#[test]
fn invalid_compose_file_is_reported_with_its_line_and_a_fix() {
    for (from, to, line, fix) in [
        ("ports", "devices", 17, "`devices` is not supported"),
        ("ports", "prots", 17, "did you mean `ports`?"),
        ("ports", "check", 17, "under `x-eraft`"),
        ("ports", "links", 18, "already in line 17"),
        ("    ports", "\tports", 17, "invalid YAML"),
        ("ports: [\"80:80\"]", "network_mode: host", 17, "`network_mode: host`"),
        ("ports: [\"80:80\"]", "platform: linux/arm64", 17, "use linux/amd64"),
        ("ports: [\"80:80\"]", "dns: 10.5.0.2", 17, "use aliases"),
        ("ports: [\"80:80\"]", "env_file: a.env", 17, "a.env: No such file"),
        ("ports: [\"80:80\"]", "extends: web", 17, "cycle"),
        ("ports: [\"80:80\"]", "read_only: maybe", 17, "true or false"),
        ("${TAG:-1.0}", "${TAG:?choose one}", 3, "TAG is required (choose one)"),
        ("${TAG:-1.0}", "${TAG%.*}", 3, "write `$$`"),
        ("unless-stopped", "sometimes", 4, "on-failure"),
        ("unless-stopped", "on-failure:-1", 4, "as in on-failure:3"),
        ("b\" $$", "b $$", 11, "open quote"),
        ("db:database", "dc", 18, "no service `dc`"),
        ("=10.5.0.2", "=10.5.0.3", 19, "use an alias"),
        ("service_completed_successfully", "done", 21, "service_healthy"),
        ("./site/", "/var/run/docker.sock", 22, "no container engine"),
        ("    build: .\n", "", 25, "add `image` or `build`"),
        ("1.5s", "15", 30, "such as 10s"),
        ("seed 1", "seed, user: root", 31, "`post_start.user`"),
        ("[data:", "[date:", 32, "top-level key `volumes`"),
        ("{data: }", "{data: {external: true}}", 41, "`volumes.external`"),
        ("check: true", "chek: true", 24, "`check`"),
        ("invocations: 3", "fault_phase: 3", 43, "such as \"5s\""),
        // The rules for all descriptions find these.
        ("/cache", "cache", 22, "absolute path"),
        ("replicas: 2", "replicas: 99", 23, "1 to 64"),
        ("check: true", "check: ''", 24, "give a shell command"),
        ("    build: .", "    build: .\n    depends_on: [web]", 20, "cycle"),
        ("net.*", "nets.*", 43, "nets.*"),
    ] {
        let error = read(&[("c.yaml", &VALID.replacen(from, to, 1))], &["c.yaml"]).err().unwrap_or_default();
        assert!(error.starts_with(&format!("c.yaml:{line}:")) && error.contains(fix), "{to}: {error}");
    }
}

#[test]
fn later_file_is_merged_by_the_rules_of_compose() {
    let first = "services:
  test: {image: a, command: [x], environment: [A=1, B=1, C=1], volumes: [./a:/a, ./b:/b], tmpfs: /t, devices: [/dev/x]}
  gone: {image: a}
x-eraft: {faults: [net.*]}";
    let second = "services:
  test:
    command: [y]
    environment: {B: 2, C: !reset null}
    volumes: [./c:/b/]
    tmpfs: !override [/u]
    devices: !reset []
  gone: !reset
x-eraft: {faults: [node.kill]}";
    let composed = read(&[("a.yml", first), ("other/b.yml", second)], &["a.yml", "other/b.yml"]).unwrap();
    let volumes = ["././a:/a:rw", "././c:/b:rw"];
    assert_keys(
        &composed,
        0,
        json!({"command": ["y"], "env": {"A": "1", "B": "2"}, "volumes": volumes, "tmpfs": ["/u"]}),
    );
    assert_eq!((composed.test.hosts.len(), composed.test.faults), (1, Some(vec!["node.kill".to_owned()])));
}

#[test]
fn extended_and_included_files_have_their_own_directories() {
    let main = "include: [part/c.yml]
services:
  a: {extends: {file: base/c.yml, service: base}, environment: [OWN=$WORD], secrets: [key]}
  debug: {image: a, profiles: [debug]}
  extra: {image: $COMPOSE_PROJECT_NAME, profiles: [extra]}
secrets: {key: {file: .env}}
name: demo";
    let files = [
        ("c.yml", main),
        (".env", "WORD=main\nCOMPOSE_PROFILES=x,extra"),
        ("base/c.yml", "services: {base: {image: b, env_file: e, volumes: [../v:/v]}}"),
        ("base/e", "OWN=file\nFILE=$WORD"),
        ("part/c.yml", "services: {p: {image: $WORD-$PART, volumes: [.:/p], x-eraft: {copy: [f]}}}"),
        ("part/.env", "WORD=part\nPART=own"),
    ];
    let composed = read(&files, &["c.yml"]).unwrap();
    let volumes = ["././.env:/run/secrets/key:ro", "././v:/v:rw"];
    assert_keys(
        &composed,
        0,
        json!({"image": "b", "env": {"OWN": "main", "FILE": "main"}, "volumes": volumes}),
    );
    assert_keys(&composed, 1, json!({"name": "extra", "image": "demo"}));
    assert_keys(
        &composed,
        2,
        json!({"image": "main-own", "volumes": ["././part:/p:rw"], "copy": ["part/f"]}),
    );
    assert!(
        composed.warnings[0].text.ends_with("COMPOSE_PROFILES): debug (line 4)"),
        "{:?}",
        composed.warnings
    );
    assert_eq!(composed.test.inputs.len(), files.len());
}

#[test]
fn test_file_adds_settings_keys_and_hosts() {
    let text = "compose = ['app/c.yaml']\ninvocations = 0x10
[[hosts]]\nname = 'db'\nexempt = true\nvolumes = ['./x:/x']\nenv.A = '$B'
[[hosts]]\nname = 'user'\ncheck = 'true'";
    let read = |text: &str| read(&[("app/c.yaml", VALID), ("t.toml", text)], &["t.toml"]);
    let composed = read(text).unwrap();
    assert_keys(&composed, 0, json!({"volumes": [":/cache:rw", "././app/site:/srv:ro"]}));
    assert_keys(
        &composed,
        1,
        json!({"exempt": true, "volumes": ["data:/data:rw", "././x:/x:rw"], "env": {"A": "$B"}}),
    );
    assert_keys(&composed, 3, json!({"name": "user", "image": null}));
    assert_eq!((composed.test.invocations, composed.test.faults), (Some(16), Some(vec!["net.*".to_owned()])));
    for (from, to, start) in
        [("'true'", "''", "t.toml:10:"), ("app/", "", "t.toml:1:12: c.yaml: No such file")]
    {
        let error = read(&text.replace(from, to)).err().unwrap();
        assert!(error.starts_with(start), "{error}");
    }
}

#[test]
fn inputs_that_expand_without_bound_are_refused() {
    let aliases: String = (1..40).map(|it| format!("x-{it}: &a{it} [*a{0}, *a{0}]\n", it - 1)).collect();
    let long = format!("x-0: &a {}\nx-1: [{}]", "a".repeat(500_000), "*a,".repeat(100));
    for (text, variables, fix) in [
        (format!("x-0: &a0 a\n{aliases}"), String::new(), "100000 values"),
        (long, String::new(), "16 MiB"),
        (String::new(), format!("A=a\n{}", "A=$A$A\n".repeat(60)), "16 MiB"),
        (format!("x-0: {}{}", "[".repeat(99), "]".repeat(99)), String::new(), "64 levels"),
        (format!("x-0: {}{}", "${A:-".repeat(99), "}".repeat(99)), String::new(), "64 levels"),
        ("x-0: &a [*a]".to_owned(), String::new(), "inside the value"),
        ("include: [c.yaml]".to_owned(), String::new(), "cycle"),
    ] {
        let error = read(&[("c.yaml", &text), (".env", &variables)], &["c.yaml"]).err().unwrap();
        assert!(error.contains(fix), "{fix}: {error}");
    }
}

fn variables_of(text: &str) -> Result<Values, Error> {
    let (mut context, mut values) = (Context { environment: shell(), ..Context::default() }, Values::new());
    context.read_variables((text, &Rc::default()), false, &Values::new(), &mut values).map(|()| values)
}

#[test]
fn file_of_variables_follows_the_syntax_of_compose() {
    for (text, value) in [
        ("# comment\nexport A=1 # comment", "1"),
        ("A: a#b\\n ", "a#b\\n"),
        ("B=1\nA = \"$B\\n\\$B \\\"\\x\nend\" # comment", "1\n$B \"\\x\nend"),
        ("A='$B \\' #'", "$B ' #"),
        ("FROM_SHELL=file\nA=$FROM_SHELL.${FROM_SHELL}s", "shell.shells"),
        ("A=${EMPTY:-a}${EMPTY-b}${UNSET-c}${EMPTY+d}${EMPTY:+e}${UNSET:-${UNSET:-{f}}}g}", "acd{f}g}"),
        ("A=$ $1 $$B $UNSET$", "$ $1 $B $"),
    ] {
        assert_eq!(variables_of(text).unwrap()["A"], value, "{text}");
    }
    assert_eq!(variables_of("A='\n'\nB C").unwrap_err().at.unwrap().line, 3);
}

#[test]
fn command_is_split_as_compose_splits_it() {
    for (line, expected, is_cut) in [
        (
            r#"sh -c 'a;b' "x\"y\n" a\ b # '' `c d` $(e f)"#,
            &["sh", "-c", "a;b", "x\"y\n", "a b", "#", "", "`c d`", "$(e f)"][..],
            false,
        ),
        ("a 2>&1 b", &["a"], true),
        ("a b|c", &["a", "b"], true),
    ] {
        assert_eq!(
            words::split(line),
            Some((expected.iter().map(|it| (*it).to_owned()).collect(), is_cut)),
            "{line}"
        );
    }
    assert_eq!(["a (b)", "a 'b", "a\\"].map(words::split), [None, None, None]);
}

#[test]
fn random_text_survives_quoting_in_each_syntax() {
    let mut rng = Rng::new(1, "quoting");
    for _ in 0..2_000 {
        let pieces = ["a", " ", "\n", "\"", "'", "\\", "$", "{", "}", "#", ":-", "é", "=", ";", "(", "`"];
        let text: String = (0..rng.below(12)).map(|_| rng.pick(&pieces)).collect();
        let quoted = format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
        assert_eq!(words::split(&quoted), Some((vec![text.clone()], false)));
        assert_eq!(variables_of(&format!("A={}", quoted.replace('$', "\\$"))).unwrap()["A"], text);
        let mut context = Context::default();
        let mut node =
            yaml::parse(&quoted.replace('$', "$$"), &Rc::default(), &mut context.budget).unwrap().remove(0);
        context.interpolate(&mut node, &Values::new()).unwrap();
        assert_eq!(node.text().unwrap(), text);
        // Without quotes, the text may be invalid, but must not cause a panic.
        let _ = (words::split(&text), variables_of(&text), variables_of(&format!("A={text}")));
        let _ = context.interpolate(&mut Position::start(&Rc::default()).text(text), &Values::new());
    }
}

#[test]
fn compose_file_with_random_edits_is_usable_or_rejected_with_a_line() {
    let (mut rng, mut accepted, directory) = (Rng::new(1, "edits"), 0, TempDir::new().unwrap());
    for _ in 0..1_000 {
        let at = rng.below(VALID.len() as u64) as usize;
        let edits = [
            "",
            "0",
            "- ",
            "99999999999999999",
            "\"",
            "é",
            "${",
            "\n",
            ": ",
            "[]",
            " ~ ",
            "*common",
            "!reset ",
            "\n---\n",
        ];
        let text =
            [&VALID[..at], rng.pick(&edits), &VALID[VALID.len().min(at + rng.below(8) as usize)..]].concat();
        match read_in(&directory, &[("c.yaml", &text)], &["c.yaml"]) {
            Ok(_) => accepted += 1,
            Err(error) => {
                let line =
                    error.strip_prefix("c.yaml:").and_then(|it| it.split(':').next()?.parse::<usize>().ok());
                assert!(line.is_some_and(|line| line <= text.lines().count() + 1), "{error}\n{text}");
            }
        }
    }
    assert!((50..800).contains(&accepted), "{accepted}");
}

#[test]
fn name_of_a_test_gives_back_its_files() {
    for list in [&["a.yaml"][..], &["a.yml", "d/b.yml"], &["compose.json"]] {
        assert_eq!(files(&name(&Vec::from_iter(list.iter().map(|it| (*it).to_owned())))), list);
    }
    assert!(files("a:b.toml").is_empty() && files("test").is_empty());
}

#[test]
fn page_lists_every_key_of_a_service() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/testbed/COMPOSE.md"))
        .unwrap();
    let keys::Keys { applied, ignored, refused, .. } = keys::SERVICE;
    for (heading, keys) in [("Applied", applied), ("Ignored", ignored), ("Refused", refused)] {
        let section = page.split("\n## ").find(|it| it.starts_with(heading)).unwrap();
        keys.split(' ').for_each(|key| assert!(section.contains(&format!("`{key}`")), "{heading}: {key}"));
    }
}
