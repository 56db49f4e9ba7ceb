"""What each page of the manual takes for granted: running nodes, earlier data, files that the reader brings along."""

import shlex
import time
from collections.abc import Callable

from manual_page import REPOSITORY
from manual_terminal import Terminal

Setup = Callable[[Terminal], None]


def run(*commands: str) -> Setup:
    def setup(terminal: Terminal) -> None:
        for command in commands:
            terminal.run(command)

    return setup


def copy(source: str, target: str) -> str:
    return f"cp -r {shlex.quote(str(REPOSITORY / source))} {target}"


def has_samples(query: str) -> str:
    return f"curl -sG localhost:9090/api/v1/query --data-urlencode 'query={query}' | grep value"


def node(number: int) -> str:
    ports = f"--web.listen-address=:{9089 + number} --grpc.listen-address=:{10900 + number}"
    join = " --join=localhost" if number > 1 else ""
    return (
        f"koios --node.name=koios-{number} --storage.path=data-{number} --web.enable-lifecycle "
        f"{ports} --cluster.listen-address=:{7945 + number}{join}"
    )


def old_block(terminal: Terminal) -> None:
    """Lets the running node import a block with a series of the job `old`."""
    hour = int(time.time()) // 7200 * 7200 - 6 * 3600
    samples = "".join(f'orders{{job="old"}} {minute} {hour + 60 * minute}\n' for minute in range(60))
    terminal.write("old.txt", samples + "# EOF\n")
    terminal.run("promtool tsdb create-blocks-from openmetrics old.txt data")
    terminal.run(has_samples("last_over_time(orders[1d])"))


def prometheus_with_orders(terminal: Terminal) -> None:
    """Starts a Prometheus on port 9091 that has two series of the last two hours."""
    times = range(int(time.time()) - 7200, int(time.time()), 60)
    samples = "".join(f'orders{{shop="{shop}"}} {value} {t}\n' for shop, value in [("a", 5), ("b", 7)] for t in times)
    terminal.write("old.txt", samples + "# EOF\n")
    terminal.write("old.yml", "")
    run(
        "promtool tsdb create-blocks-from openmetrics old.txt old",
        "prometheus --config.file=old.yml --storage.tsdb.path=old --web.listen-address=:9091",
        "curl -s localhost:9091/-/ready | grep Ready",
    )(terminal)


def import_one_shop(terminal: Terminal) -> None:
    prometheus_with_orders(terminal)
    run("koios --web.enable-admin-api", """koios import localhost:9091 --match='{shop="a"}'""")(terminal)


def shop_with_user_ids(terminal: Terminal) -> None:
    """Starts a node that scrapes a target with 900 values of one label."""
    terminal.write("shop/metrics", "".join(f'requests_total{{user="{user}"}} 1\n' for user in range(900)))
    terminal.write("rules.yml", "groups: []")
    job = "{job_name: shop, scrape_interval: 5s, static_configs: [{targets: ['shop:8080']}]}"
    terminal.write("koios.yml", f"{{rule_files: [rules.yml], scrape_configs: [{job}]}}")
    server = (
        "from http.server import HTTPServer, SimpleHTTPRequestHandler as Files; "
        "Files.extensions_map[''] = 'text/plain'; HTTPServer(('127.0.0.1', 8080), Files).serve_forever()"
    )
    run(f'(cd shop; python3 -c "{server}") > shop.log 2>&1 &', "koios --web.enable-lifecycle")(terminal)


def kill_third_node(terminal: Terminal) -> None:
    terminal.servers.pop(9092).kill()
    terminal.run("curl -s localhost:9090/cluster | grep 'koios-3 is dead'")


def lose_disk(terminal: Terminal) -> None:
    terminal.stop(9090)
    terminal.run("rm -r data")


def thanos_installation(terminal: Terminal) -> None:
    """The files and the Prometheus of the page on Thanos."""
    terminal.write("scrape.yml", "global: {scrape_interval: 2s, external_labels: {cluster: eu2, replica: a}}\n" + SCRAPE_ITSELF)
    terminal.write("rules.yml", "groups: [{name: a, interval: 2s, rules: [{record: 'job:up:sum', expr: sum by (job) (up)}]}]")
    run(
        *THANOS_BUCKET,
        "prometheus --config.file=scrape.yml --storage.tsdb.path=prometheus-data "
        "--storage.tsdb.min-block-duration=2h --storage.tsdb.max-block-duration=2h",
        # Queries fail while an endpoint has never answered, so empty nodes stand in for Sidecar, Receive and Ruler.
        *(
            f"koios --storage.path=c{n} --grpc.listen-address=:109{n}1 --web.listen-address=:109{n}2 --cluster.listen-address=:109{n}3"
            for n in (0, 2, 3)
        ),
    )(terminal)


SCRAPE_ITSELF = "scrape_configs: [{job_name: prometheus, static_configs: [{targets: ['localhost:9090']}]}]"
BUCKET_FILE = "echo '{type: FILESYSTEM, config: {directory: bucket}}' > bucket.yml"
THANOS_BUCKET = (BUCKET_FILE, copy("cluster-tests/data/thanos-sample/bucket", "bucket"))
ONE_NODE = "koios --node.name=koios-1"
CERTIFICATE = (
    "koios certs init",
    "koios certs issue koios-1 --host=localhost --out=tls",
    "cp tls/ca.crt . && cp tls/tls.crt server.crt && cp tls/tls.key server.key",
)

# For each page: what happens before the first code block of a section. The empty name stands for the whole page.
SETUP: dict[str, dict[str, Setup]] = {
    "README.md": {"": run("koios")},
    "docs/migrate/from-prometheus.md": {"Replace the program": run(has_samples("go_goroutines"))},
    "docs/migrate/compare.md": {"": import_one_shop},
    "docs/migrate/import-and-export.md": {"": prometheus_with_orders},
    "docs/migrate/from-thanos.md": {"": thanos_installation},
    "docs/use/command-line.md": {"": run(ONE_NODE)},
    "docs/use/backtest.md": {"": run(ONE_NODE)},
    "docs/use/unused-metrics.md": {"": run(ONE_NODE, has_samples("up"))},
    "docs/use/federation.md": {"": run(ONE_NODE)},
    "docs/use/querying.md": {"": run(ONE_NODE)},
    "docs/operate/audit.md": {"": run(f"{ONE_NODE} --web.enable-admin-api", has_samples("up"))},
    "docs/operate/backup-and-restore.md": {
        "": run(BUCKET_FILE, "koios --web.enable-admin-api", has_samples("up")),
        "Replace all nodes": lose_disk,
        "Back up a shared bucket": lose_disk,
        "Restore a shared bucket": run("rm -r bucket"),
        "Take a snapshot": run("rm -r backup", "koios --web.enable-admin-api", has_samples("up")),
        "Restore a snapshot": lose_disk,
    },
    "docs/operate/cardinality.md": {"": shop_with_user_ids},
    "docs/operate/slow-queries.md": {"": shop_with_user_ids},
    "docs/operate/certificates.md": {"": run("ln -s koios-ca/cluster-secret koios-ca/join-token .")},
    "docs/operate/change-the-configuration.md": {"": run(copy("config/minimal.yml", "koios.yml"), ONE_NODE, has_samples("up"))},
    "docs/operate/diagnosis.md": {"": run(ONE_NODE)},
    "docs/operate/cluster-page.md": {"": run(node(1), node(2), node(3))},
    "docs/operate/maintenance.md": {"": run(node(1), node(2), node(3)), "When a node is lost": kill_third_node},
    "docs/operate/monitoring.md": {
        "": run("mkdir deploy", copy("deploy/mixin", "deploy"), "koios --rule-file='deploy/mixin/rules/*.yml'")
    },
    "docs/operate/retention-by-series.md": {"": run(ONE_NODE)},
    "docs/operate/rewrite-history.md": {"": run("koios --web.enable-admin-api"), "Try the rules": old_block},
    "docs/operate/security.md": {"": run(*CERTIFICATE)},
    "docs/operate/storage.md": {"Work on a bucket": old_block},
    "docs/operate/thanos-bucket.md": {"": run(*THANOS_BUCKET)},
    "docs/operate/upgrades.md": {"": run(copy("config/minimal.yml", "koios.yml"), ONE_NODE)},
}
