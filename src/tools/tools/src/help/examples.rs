//! The examples at the end of each help. A test parses them all.

use clap::Command;

/// No argument has a space, and each line fits 78 columns.
const EXAMPLES: &str = r#"
koios --config.file=prometheus.yml
koios --join=koios-1 --objstore.config-file=bucket.yml
koios check config prometheus.yml
koios check config --syntax-only prometheus.yml
koios check rules rules/*.yml
koios check web-config web.yml
koios check metrics metrics.txt
koios check service-discovery prometheus.yml node
koios check ready --url=koios-1 --wait=1m
koios check healthy --url=koios-1
koios cluster status --url=koios-1 --watch
koios cluster explain --query='sum(up)' --start=7d
koios cluster explain --target=web-1:9100
koios cluster forget koios-3 --url=koios-1
koios cluster safe-to-stop --url=koios-2 --wait=5m
koios cluster unused-metrics --url=koios-1
koios cluster costs team --csv
koios cluster retention-preview planned.yml
koios cluster audit --start=7d
koios cluster audit --action=delete alice
koios cluster undo
koios cluster undo retention
koios cluster rewrite --match=old_name --relabel-config-file=rename.yml
koios config plan prometheus.yml --url=koios-1
koios query instant 'up==0'
koios query range --start=6h 'sum(rate(http_requests_total[5m]))'
koios query series --start=1h '{job="node"}'
koios query labels job
koios rules backfill --start=30d job:requests:rate5m
koios rules backtest HighErrorRate --threshold=0.01,0.05 --for=5m,15m
koios import http://prometheus:9090 --url=koios-1 --start=90d
koios import grpc://thanos-query:10901 --drop-label=replica
koios import sales.csv --csv.label=shop_id --csv.local-time
koios export --match='{job="node"}' --start=1d --output=node.om.gz
koios backup /backups/koios --url=koios-1:9090
koios backup --backup.config-file=backups.yml --keep=7
koios restore /backups/koios --list
koios restore /backups/koios --match='{job="shop"}' --backup=2d
koios restore /backups/koios --output=prometheus-data
koios compare prometheus:9090 koios-1:9090 rules/ dashboards/
koios certs init
koios certs issue koios-1
koios certs rotate
koios certs revoke koios-3
koios test rules alerts_test.yml
koios test promql rates.test
koios tsdb ls -r /var/lib/koios
koios tsdb analyze --limit=10 /var/lib/koios
koios tsdb dump --match=up /var/lib/koios
koios bucket ls --objstore.config-file=bucket.yml
koios bucket inspect --selector='cluster="eu"' --sort-by=UNTIL
koios bucket verify --objstore.config-file=bucket.yml
koios bucket mark --marker=deletion-mark.json --id=01JG3ZC5V8Q4W7N2M6T9XKB0RD
koios bucket compact --once --objstore.config-file=bucket.yml
koios bucket downsample --objstore.config-file=bucket.yml
koios bucket cleanup --objstore.config-file=bucket.yml
koios bucket retention --retention.resolution-raw=90d
koios bucket replicate --objstore-to.config-file=backup.yml
koios bucket upload-blocks --label=site=eu --objstore.config-file=bucket.yml
koios bucket protect --id=01JG3ZC5V8Q4W7N2M6T9XKB0RD
koios bucket rewrite --match='{job="test"}'
koios bucket accept --storage.path=/var/lib/koios
koios bench
koios demo
koios doctor --url=koios-1
koios doctor --config.file=prometheus.yml --join=koios-1
koios debug bundle --url=koios-1 --output=bundle.tar.gz
koios promql format 'sum(rate(errors_total[5m]))by(job)'
koios version
koios completion bash
koios man /usr/local/share/man/man1
"#;

/// Number of examples in one help.
const SHOWN_MAX: usize = 3;

/// Adds the examples to a command and those below it. `path` is its name with those of its parents.
pub(super) fn add(command: Command, path: &str) -> Command {
    let is_own =
        |line: &&str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let own = Vec::from_iter(EXAMPLES.lines().filter(is_own).take(SHOWN_MAX));
    let command = command.mut_args(|arg| arg.next_line_help(true)).mut_subcommands(|sub| {
        let path = format!("{path} {}", sub.get_name());
        add(sub, &path)
    });
    let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    command.after_help(format!("{before}Examples:\n  {}", own.join("\n  ")))
}

#[cfg(test)]
mod tests {
    use clap::Subcommand;

    use super::*;

    #[test]
    fn each_command_has_a_short_first_line_and_examples_that_parse() {
        let koios = add(crate::Command::augment_subcommands(Command::new("koios")), "koios");
        let (mut commands, mut faults) = (Vec::from_iter(koios.get_subcommands()), Vec::new());
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands());
            let about = command.get_about().unwrap().to_string();
            let has_example = command.get_after_help().unwrap().to_string().contains("koios");
            faults.extend((about.len() > 72 || !has_example).then_some(about));
        }
        for line in EXAMPLES.trim().lines().filter(|line| !line.starts_with("koios --")) {
            let parsed = koios.clone().try_get_matches_from(line.replace('\'', "").split(' '));
            faults
                .extend((parsed.is_err() || line.len() > 78).then(|| format!("{line}: {:?}", parsed.err())));
        }
        assert!(faults.is_empty(), "{faults:#?}");
    }
}
