//! Command lines as they are translated, and the tables against the command line of Koios and the documentation.

use std::ffi::{OsStr, OsString};

use clap::{CommandFactory, Parser};
use koios_flags::table::{self, Program, Treatment};
use koios_flags::{accept, names, prometheus};

use crate::settings::cli::{Cli, RunArgs};

fn read(line: &str) -> Result<(String, usize), String> {
    let line =
        accept(line.split(' ').map(OsString::from).collect(), &Cli::command()).map_err(|e| e.to_string())?;
    Ok((line.args.join(OsStr::new(" ")).into_string().unwrap(), line.notes.len()))
}

fn parsed(line: &str) -> RunArgs {
    Cli::try_parse_from(read(line).unwrap().0.split(' ')).unwrap().run
}

#[test]
fn usual_command_lines_of_prometheus_are_accepted() {
    for (line, want, notes) in [
        (
            "koios --config.file=/etc/p.yml --storage.tsdb.path=/p --web.console.libraries=/l --web.console.templates /t",
            "koios --config.file=/etc/p.yml --storage.tsdb.path=/p --web.console.libraries=/l --web.console.templates=/t",
            0,
        ),
        (
            "koios --storage.tsdb.retention 30d --storage.tsdb.wal-compression --web.enable-lifecycle",
            "koios --web.enable-lifecycle --storage.tsdb.retention.time=30d",
            1,
        ),
        (
            "koios --no-storage.tsdb.wal-compression --web.enable-lifecycle --no-web.enable-lifecycle",
            "koios",
            1,
        ),
        ("koios --web.config.file= --join a --zone b", "koios --web.config.file= --join=a --zone=b", 0),
        ("koios --query.partial-response --help", "koios --query.partial-response --help", 0),
        ("koios tsdb ls --unknown", "koios tsdb ls --unknown", 0),
    ] {
        assert_eq!(read(line), Ok((want.to_owned(), notes)), "{line}");
    }
}

#[test]
fn the_switches_of_promtool_may_stand_anywhere_and_tools_has_a_help() {
    for (line, want) in [
        ("--experimental promql format up", "promql format up"),
        ("promql format --experimental up", "promql format up"),
        ("--enable-feature=promql-experimental-functions check rules a", "check rules a"),
        ("test rules --enable-feature promql-duration-expr a", "test rules a"),
        ("--enable-feature=promql-duration-expr", "--enable-feature=promql-duration-expr"),
    ] {
        assert_eq!(read(&format!("koios {line}")).unwrap().0, format!("koios {want}"));
    }
    let has_help =
        |line: &str| koios_flags::tools_help(&Vec::from_iter(line.split(' ').map(OsString::from))).is_some();
    assert!(["koios tools --help", "koios tools bucket -h", "koios help tools"].into_iter().all(has_help));
    assert!(!["koios tools", "koios tools bucket ls --help", "koios --help"].into_iter().any(has_help));
}

#[test]
fn all_faults_are_reported_at_once() {
    let faults = read("koios --grpc-client-tls-min-version=1.3 --storage.pth=x --colour").unwrap_err();
    assert_eq!(faults.lines().count(), 3, "{faults}");
    for part in ["min-version cannot be ignored", "did you mean --storage.path?", "--colour: see koios"] {
        assert!(faults.contains(part), "{part}: {faults}");
    }
}

#[test]
fn values_are_read_as_prometheus_reads_them() {
    assert!(!parsed("koios --no-web.enable-remote-write-receiver").web_enable_remote_write_receiver);
    assert_eq!(parsed("koios --query.max-samples=5e+07").query_max_samples, Some(50_000_000));
    let both = parsed("koios --storage.tsdb.retention.time=1d --storage.tsdb.retention=2d");
    assert_eq!(both.retention_time.as_deref(), Some("1d"));
    assert_eq!(parsed("koios --enable-feature=auto-gomaxprocs,old-ui").enable_feature, ["old-ui"]);
    assert!(read("koios --web.read-timeout --web.config.file=w").unwrap_err().contains("needs a value"));
}

#[test]
fn components_of_thanos_have_their_defaults() {
    let sidecar = parsed(
        "koios sidecar --objstore.config-file=b --tsdb.path=src --min-time -3h --grpc-server-tls-cert=",
    );
    assert_eq!((sidecar.web_listen[0].port(), sidecar.storage_path), (10902, "src/koios-sidecar".into()));
    assert_eq!((sidecar.sidecar.prometheus_min_time, sidecar.blocks.min_time), (Some("-3h".into()), None));
    assert_eq!(
        parsed("koios sidecar --tsdb.path=p --shipper.upload-compacted").sidecar.prometheus_data_dir,
        None
    );
    let store = parsed("koios store --data-dir d --min-time=-2w --join=a");
    assert_eq!((store.roles.as_deref(), store.cluster_listen().port()), (Some("store,query"), 7946));
    assert_eq!((store.storage_path, store.blocks.min_time), ("d".into(), Some("-2w".into())));
    assert_eq!(parsed("koios query --query.max-concurrent=3").query_max_concurrency, Some(3));
    assert_eq!(read("koios query instant up"), Ok(("koios query instant up".to_owned(), 0)));
}

#[test]
fn a_flag_that_protects_passes_only_if_it_asks_for_nothing() {
    assert!(read("koios query --no-query.enforce-tenancy --grpc-client-tls-min-version=1.2").is_ok());
    assert!(read("koios query --grpc-client-tls-min-version=1.3").is_err());
}

#[test]
fn writers_of_thanos_have_their_defaults() {
    let receive = parsed("koios receive --tsdb.path=d --label=replica=\"0\" --receive.replication-factor=3");
    assert_eq!(
        (receive.storage_path, receive.roles),
        ("d/koios-receive".into(), Some("receive,store,query".into()))
    );
    let ring = r#"koios receive --receive.hashrings=[{"endpoints":["b:1","a:1"]}]"#;
    let (member, _) = read(&format!("{ring} --receive.local-endpoint=a:1")).unwrap();
    assert!(
        member.contains("--cluster.static-peer=a:1,b:1") && member.contains("tenant_id=default-tenant"),
        "{member}"
    );
    assert_eq!(parsed("koios compact -w --objstore.config=c").roles, Some("compact,query".into()));
    for (line, why) in [
        (&*format!("{ring} --receive.relabel-config=[]"), "makes a router"),
        (&format!("{ring} --receive.limits-config-file=f"), "makes a router"),
        ("koios receive --remote-write.client-tls-secure", "--cluster.tls-dir"),
        ("koios rule --rule-file=r", "evaluated without data"),
        ("koios compact --wait", "no bucket to compact"),
    ] {
        assert!(read(line).unwrap_err().contains(why), "{line}");
    }
}

#[test]
fn tools_of_thanos_become_subcommands() {
    assert_eq!(read("koios tools bucket ls --version"), Ok(("koios --version".to_owned(), 0)));
    for (line, want) in [
        ("koios compact --objstore.config=c", "koios bucket compact --objstore.config=c --once"),
        (
            "koios tools bucket --objstore.config c ls -o json",
            "koios bucket ls --objstore.config=c --output=json",
        ),
        ("koios tools bucket ls --objstore.config=c", "koios bucket ls --objstore.config=c --output=ids"),
    ] {
        assert_eq!(read(line), Ok((want.to_owned(), 0)), "{line}");
        assert!(Cli::try_parse_from(want.split(' ')).is_ok(), "{want}");
    }
}

/// The shortest command line of a program that is translated without a note.
fn shortest_line(program: Program) -> String {
    match program {
        Program::Prometheus => "koios".to_owned(),
        Program::Receive => "koios receive --join=a --tenants.enabled".to_owned(),
        Program::Rule => "koios rule --join=a".to_owned(),
        Program::RulesCheck => "koios tools rules-check".to_owned(),
        _ => format!("koios {} --objstore.config=c", program.words()),
    }
}

#[test]
fn every_flag_is_treated_as_its_row_says() {
    let mut node = Cli::command();
    node.build();
    for (flag, &program) in table::all().flat_map(|f| f.programs.iter().map(move |p| (f, p))) {
        let command =
            program.subcommand().iter().fold(&node, |parent, word| parent.find_subcommand(word).unwrap());
        let own = |name: &str| command.get_arguments().find(|arg| names(arg).any(|n| n == name));
        let value = if flag.takes_value { " v" } else { "" };
        let got = read(&format!("{} --{}{value}", shortest_line(program), flag.name));
        let target = match flag.treatment {
            Treatment::Own => flag.name,
            Treatment::Renamed(to) => to.split('=').next().unwrap(),
            Treatment::Translated(_) => {
                assert!(got.is_ok() || !got.unwrap_err().contains("unknown flag"), "{flag:?}");
                continue;
            }
            Treatment::NoEffect(_) => {
                assert_eq!(got, read(&shortest_line(program)).map(|(line, _)| (line, 1)), "{flag:?}");
                assert!(program != Program::Prometheus || own(flag.name).is_none(), "{flag:?}");
                continue;
            }
            Treatment::Protects(..) | Treatment::Refused(_) => {
                assert!(got.unwrap_err().contains("cannot be ignored"), "{flag:?}");
                continue;
            }
        };
        let (line, notes) = got.unwrap();
        let want = format!("--{target}{}", value.replace(' ', "="));
        assert!(own(target).is_some() && notes == 0 && line.contains(&want), "{flag:?}: {line}");
    }
}

fn row((programs, names, treatment): &table::FlagGroup) -> String {
    let flags: Vec<_> = names.split(' ').map(|name| format!("`--{}`", name.trim_end_matches('='))).collect();
    let programs: Vec<_> = programs.iter().map(|program| program.words()).collect();
    let treatment = match treatment {
        Treatment::Own => "**effect**".to_owned(),
        Treatment::Renamed(to) => format!("**effect**, as `--{to}`"),
        Treatment::Translated(how) => format!("**effect**: {how}"),
        Treatment::NoEffect(why) => format!("accepted without effect: {why}"),
        Treatment::Refused(why) | Treatment::Protects(why, []) => format!("**refused**: {why}"),
        Treatment::Protects(why, met) => format!("**refused** unless it is {}: {why}", met.join(", ")),
    };
    format!("| {} | {} | {treatment} |", flags.join(", "), programs.join(", "))
}

#[test]
fn the_page_has_the_rows_of_the_tables() {
    let page = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/compatible-flags.md"
    ))
    .unwrap();
    let (_, tables) = page.split_once("## Flags of Prometheus").unwrap();
    let want: Vec<String> = table::groups().map(row).collect();
    let rows = tables.lines().filter(|line| line.starts_with("| `--"));
    assert!(rows.eq(&want), "docs/reference/compatible-flags.md must have these rows:\n{}", want.join("\n"));
    assert!(prometheus::OLD_FEATURES.iter().all(|(name, _)| page.contains(&format!("`{name}`"))));
}
