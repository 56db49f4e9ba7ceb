//! Help, version, completion, manual pages, and a reader that leaves early.

use koios_cluster_tests::{scratch, test_blocks};
use koios_model::Labels;

use super::{output, run, shell, write};

#[test]
fn the_short_help_fits_a_screen_and_names_every_command() {
    let dir = scratch();
    let (short, long) = (output(dir.path(), "$K -h"), output(dir.path(), "$K --help"));
    assert!(short.lines().count() <= 24 && short.lines().all(|line| line.len() <= 80), "{short}");
    let commands = long.split_once("Commands:\n").unwrap().1.lines().take_while(|line| !line.is_empty());
    let words = Vec::from_iter(short.split([' ', ',', '\n']));
    for command in
        commands.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next())
    {
        assert!(words.contains(&command), "{command} is not in\n{short}");
    }
    for flag in words.iter().filter_map(|word| word.strip_prefix("--")?.split_once('=')) {
        assert!(long.contains(&format!("--{} <{}>", flag.0, flag.1)), "{flag:?}");
    }
    assert!(long.split_once("\nCluster flags:\n").unwrap().1.trim_start().starts_with("--join"), "{long}");
    assert!(long.find("\nCluster flags:") < long.find("\nCompaction flags:"), "{long}");
    assert_eq!(output(dir.path(), "$K help"), long);
    assert_eq!(output(dir.path(), "$K help check rules"), output(dir.path(), "$K check rules --help"));
    assert!(output(dir.path(), "$K query range -h").contains("--start"));
    assert_eq!(output(dir.path(), "$K version"), output(dir.path(), "$K --version"));
}

#[test]
#[ignore = "needs script"]
fn help_and_tables_fit_a_terminal() {
    let dir = scratch();
    let series = [(Labels::from_pairs([("__name__", "a")]), test_blocks::samples(100, |n| n as f64))];
    test_blocks::write_block(&dir.path().join("data/bucket"), series);
    for (line, last) in [
        ("--help", "Examples:"),
        ("import -h", "Examples:"),
        ("bucket", "Examples:"),
        ("bucket ls", "MARKS"),
        ("tsdb ls -r", "SIZE"),
    ] {
        let ended = super::on_terminal(dir.path(), &format!("NO_COLOR=1 $K {line}")).output().unwrap();
        let text = String::from_utf8(ended.stdout).unwrap();
        assert!(text.contains(last) && text.lines().all(|line| line.chars().count() <= 80), "{line}: {text}");
    }
    assert_eq!(output(dir.path(), "$K bucket ls").lines().count(), 2, "a row is one line in a pipe");
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_commands_and_flags_and_each_command_has_a_manual_page() {
    koios_testing::require(&["bash"]);
    let dir = scratch();
    let complete = |words: &str| {
        let last =
            "COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _koios koios \"${COMP_WORDS[-1]}\" \"${COMP_WORDS[-2]}\"";
        let script =
            format!("source <($K completion bash); COMP_WORDS=({words}); {last}; echo \"${{COMPREPLY[@]}}\"");
        write(dir.path(), "complete.sh", &script);
        output(dir.path(), "bash complete.sh")
    };
    assert_eq!(
        ["koios doc", "koios query range --ste", "koios --storage.pa"].map(complete).concat(),
        "doctor\n--step\n--storage.path\n"
    );
    assert!(output(dir.path(), "$K man").contains("CLUSTER FLAGS"));
    assert!(output(dir.path(), "$K man pages && cat pages/koios-query-range.1").contains("step"));
}

#[test]
fn a_reader_that_leaves_changes_no_exit_status() {
    let dir = scratch();
    let dir = dir.path();
    let series = [(Labels::from_pairs([("__name__", "a")]), test_blocks::samples(100, |n| n as f64))];
    test_blocks::write_block(&dir.join("data/bucket"), series);
    write(dir, "good.yml", "groups: []");
    write(dir, "bad.yml", "groups: 1");
    let succeed = "--help,-h,version,completion zsh,man,promql format up,tsdb ls,tsdb dump,tsdb analyze,bucket ls,bucket verify,\
        check rules good.yml good.yml,certs init --dir=ca";
    let fail =
        ["check rules good.yml bad.yml", "check config bad.yml", "test rules bad.yml", "doctor --roles=none"];
    for (line, code) in succeed.split(',').map(|line| (line, 0)).chain(fail.map(|line| (line, 1))) {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let ended = shell(dir, &format!("exec $K {line}")).stdout(writer).output().unwrap();
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(code) && !errors.contains("pipe"),
            "{line}: {} {errors}",
            ended.status
        );
    }
    let (code, _, errors) = run(dir, "$K bucket ls >/dev/full");
    assert!(code == 1 && errors.contains("No space left"), "{errors}");
}
