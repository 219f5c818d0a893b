//! The encodings, spellings and sizes of a project's files.

use super::*;
use crate::file::project::Home;
use crate::frameworks::kubernetes::manifests;
use crate::objects::{Base64, VALUE_BYTES_MAX};

const WEB: &str = "services: {web: {image: x, environment: {TITLE: $TITLE}, env_file: vars}}\n";

fn read(file: &[u8], limit: usize) -> io::Result<Vec<u8>> {
    if file.len() > limit { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(file.to_vec()) }
}

/// Loads `/app/compose.yaml` among these files of `/app`.
fn load(files: &[(&str, &[u8])]) -> Result<Project, Complaint> {
    let options = Options {
        files: vec!["/app/compose.yaml".into()],
        directory: "/app".into(),
        ..Options::default()
    };
    Project::load(&options, &|path, limit| {
        let file = files.iter().find(|(name, _)| path.ends_with(name));
        read(file.ok_or(io::ErrorKind::NotFound)?.1, limit)
    })
}

fn refusal(files: &[(&str, &[u8])]) -> String {
    load(files).map(drop).expect_err("refused").one_line()
}

fn services(numbers: std::ops::Range<usize>, service: &str) -> String {
    let lines: String = numbers.map(|number| format!("  s{number}: {service}\n")).collect();
    format!("services:\n{lines}")
}

#[test]
fn every_encoding_gives_the_same_project() {
    let encodings: [fn(&str) -> Vec<u8>; 5] = [
        |text| text.into(),
        |text| format!("# comment\n{text}").replace('\n', "\r").into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for compose in [WEB.to_owned(), WEB.replace("vars", "[{path: vars, format: raw}]")] {
        for encode in encodings {
            let [compose, env, vars] =
                [&compose, "export\tTITLE=Größe\n", "exported=\u{fffd}\n"].map(encode);
            let project = load(&[("compose.yaml", &compose), (".env", &env), ("vars", &vars)]);
            assert_eq!(
                project.expect("loads").config()["services"]["web"]["environment"],
                json!({ "TITLE": "Größe", "exported": "\u{fffd}" })
            );
        }
    }
}

#[test]
fn only_comments_of_env_files_need_not_decode() {
    let comments = b"# Gr\xf6\xdfe\nTITLE=a # \xf6\nB='b' # \xf6\n";
    let project = load(&[("compose.yaml", WEB.as_bytes()), (".env", comments), ("vars", comments)]);
    assert_eq!(
        project.expect("loads").config()["services"]["web"]["environment"],
        json!({ "TITLE": "a", "B": "b" })
    );
    for compose in [WEB.to_owned(), WEB.replace("vars", "[{path: vars, format: raw}]")] {
        for vars in [&b"# \xf6\nA=\xf6\n"[..], b"\nA='\xf6'\n", b"\n\xf6=a\n"] {
            let why = refusal(&[("compose.yaml", compose.as_bytes()), ("vars", vars)]);
            assert!(why.contains("vars:2:") && why.contains("UTF-8"), "{why}");
        }
    }
    let why = refusal(&[("compose.yaml", b"services:\n  web:\n    image: \xf6\n")]);
    assert!(why.contains("line 3"), "{why}");
}

#[test]
fn a_comment_needs_no_space_after_a_quote_or_bracket() {
    let text = "a: \"x\"#c\nb: 'y'#c\nc: [1,#c\n  2]#c\nd: |#c\n  z#\ne: f#g\nh: \"#\"\n";
    assert_eq!(
        documents(text, Path::new("f")).expect("parses")[0].value,
        json!({ "a": "x", "b": "y", "c": [1, 2], "d": "z#\n", "e": "f#g", "h": "#" })
    );
}

#[test]
fn a_nul_is_refused_wherever_it_stands() {
    let text = "a: [1, {b: 'x'}] # c\nd: |\n  e\n---\nf: \"g\"\nh: &i j k\nl: !!str m\n";
    for at in 0..=text.len() {
        let damaged = format!("{}\0{}", &text[..at], &text[at..]);
        assert!(documents(&damaged, Path::new("f")).is_err(), "{damaged:?}");
    }
}

#[test]
fn an_empty_name_falls_back_to_the_directory() {
    let text = b"name: ${COMPOSE_PROJECT_NAME}\nservices: {web: {image: x}}\n";
    let project = load(&[("compose.yaml", text)]).expect("loads");
    assert_eq!((project.name.as_str(), project.has_stated_name), ("app", false));
}

#[test]
fn an_unknown_mount_option_is_a_warning() {
    let with = |options: &str| {
        let text = format!("services:\n  web:\n    image: x\n    volumes: ['./a:/a:{options}']\n");
        load(&[("compose.yaml", text.as_bytes())]).expect("loads")
    };
    let (plain, unknown) = (with("ro"), with("noatime,ro"));
    assert_eq!(unknown.document.value, plain.document.value);
    assert!(
        matches!(&unknown.warnings[..], [only] if only.contains("yaml:4") && only.contains("noatime"))
    );
}

#[test]
fn files_may_have_the_sizes_of_the_manual() {
    let padded = |text: &str, length: usize| format!("{text}{}", "#".repeat(length - text.len()));
    for (compose, vars, is_accepted) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let (compose, vars) = (padded(WEB, (1 << 20) + compose), padded("", (1 << 20) + vars));
        let project = load(&[("compose.yaml", compose.as_bytes()), ("vars", vars.as_bytes())]);
        assert_eq!(project.is_ok(), is_accepted);
    }
    let sent = |length| {
        let text = padded("name: a\nservices: {a: {image: x}}\n", length);
        let file = crate::file::revision::SourceFile { text, ..Default::default() };
        Project::of_text(&file, Default::default(), None)
    };
    assert!(sent(1 << 20).is_ok() && sent((1 << 20) + 1).is_err());
    let object = format!("---\nkind: ConfigMap\ndata: {{a: {}}}\n", "x".repeat(400 << 10));
    assert_eq!(manifests(&object.repeat(5)).expect("each object is small enough").len(), 5);
}

#[test]
fn a_secret_or_config_is_read_whole_or_refused() {
    let home = Home { node: gossip_core::id::NodeId::new([1; 32]), directory: None, files: vec![] };
    for kind in ["secrets", "configs"] {
        let text =
            format!("services: {{a: {{image: x, {kind}: [k]}}}}\n{kind}: {{k: {{file: k}}}}");
        let project = load(&[("compose.yaml", text.as_bytes())]).expect("loads");
        let stack = project.translate(&Site::new("default", &home, |_| Ok(()))).expect("valid");
        let value = vec![0xff; VALUE_BYTES_MAX + 1];
        let of = |value: &[u8]| stack.prerequisites(&|_, limit| read(value, limit));
        assert_eq!(of(&value).expect_err("too large").code, "too_large");

        let mut all = of(&value[1..]).expect("at the limit");
        assert_eq!(all.check_sizes(), Ok(()));
        let object = all.secrets.iter_mut().chain(&mut all.configs).next().expect("an object");
        assert!(object.data.0 == Base64::of(&value[1..]).0);
        object.data = Base64::of(&value);
        assert_eq!(all.check_sizes().expect_err("too large").code, "too_large");
    }
}

#[test]
fn services_are_counted_before_they_are_read() {
    let most = services(0..JOBS_MAX, "{image: x, env_file: vars}");
    let project = load(&[("compose.yaml", most.as_bytes()), ("vars", b"A=b")]).expect("loads");
    assert_eq!(project.services().count(), JOBS_MAX);

    // Each of these services has an error of its own, which is never reached.
    let invalid = services(0..JOBS_MAX + 1, "{ports: [x]}");
    assert!(refusal(&[("compose.yaml", invalid.as_bytes())]).contains("1001 services"));
    let including = format!("include: [more.yaml]\n{most}");
    let more = services(JOBS_MAX..JOBS_MAX + 1, "{image: x}");
    let why = refusal(&[("compose.yaml", including.as_bytes()), ("more.yaml", more.as_bytes())]);
    assert!(why.contains("1001 services"), "{why}");
}

#[test]
fn every_copy_of_a_variable_counts_as_expansion() {
    let vars = format!("A={}", "x".repeat(500 << 10));
    let repeated = |count, text: &str| -> String {
        (0..count).map(|number: usize| text.replace('N', &number.to_string())).collect()
    };
    for text in [
        "  sN: {image: x, env_file: .env}\n",
        "  sN: {image: x, environment: [A]}\n",
        "  sN: {build: {context: ., args: [A]}}\n",
        "  sN: {image: x, hostname: $A}\n---\nservices:\n",
        "  sN: {image: x, secrets: [kN]}\nsecrets: {kN: {environment: A}}\n---\nservices:\n",
    ] {
        let [few, many] = [4, 40].map(|count| format!("services:\n{}", repeated(count, text)));
        load(&[("compose.yaml", few.as_bytes()), (".env", vars.as_bytes())]).expect(text);
        let why = refusal(&[("compose.yaml", many.as_bytes()), (".env", vars.as_bytes())]);
        assert!(why.contains("16 MiB"), "{text}: {why}");
    }
}
