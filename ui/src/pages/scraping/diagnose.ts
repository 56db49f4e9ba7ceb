// Turns the error of a scrape into one sentence with the cause and the fix. The errors are those of src/scrape, and those
// of Prometheus for targets of a sidecar.

import type { Target } from "../../api/types";

/** The first pattern that matches applies. Errors that quote the target's text come first, so that the quote decides nothing. */
const CAUSES: [RegExp, string][] = [
  [
    /^line (\d+), column/,
    "Line $1 of the answer is not in the exposition format: check that $path serves metrics, or correct the exporter.",
  ],
  [
    /^invalid metric name or label/,
    "The target uses a name that the job does not allow: correct it, or set metric_name_validation_scheme to utf8.",
  ],
  [
    /^(label_\w*limit) exceeded/,
    "A series has more or longer labels than the job allows: raise $1, or drop the label with metric_relabel_configs.",
  ],
  [/Content-Type "text\/html/, "$path is a web page and not metrics: set metrics_path to the path that serves them."],
  [
    /fallback_scrape_protocol/,
    "The target does not name a known format in its Content-Type: set fallback_scrape_protocol to PrometheusText0.0.4.",
  ],
  [
    /^sample limit/,
    "The target has more samples than the job allows: raise sample_limit, or drop series with metric_relabel_configs.",
  ],
  [
    /^target_limit/,
    "The job has more targets than it allows: raise target_limit, or drop targets with relabel_configs.",
  ],
  [
    /body size limit exceeded$/,
    "The answer is larger than the job allows: raise body_size_limit, or let the target export less.",
  ],
  [/body size limit/, "The answer is larger than any scrape may be: let the target export less."],
  [/bucket limit/, "A histogram has too many buckets: raise native_histogram_bucket_limit."],
  [
    /were not stored/,
    "The target answered, but its samples could not be stored: see the cluster page for a full disk or a limit.",
  ],
  [/oauth2:/, "No OAuth 2.0 token could be fetched: check token_url, client_id and client_secret of the job."],
  [
    /unable to (?:read|use) (?:the )?(.+?)(?: file|:)/,
    "The $1 of the job cannot be used: check that its file is valid and readable on every node.",
  ],
  [/HTTP status 401/, "The target wants valid credentials: set basic_auth, authorization or oauth2 in the job."],
  [/HTTP status 403/, "The target forbids access: allow the job's account or the nodes' addresses to read $path."],
  [/HTTP status 404/, "$host has nothing at $path: set metrics_path to the path that serves its metrics."],
  [/HTTP status 400/, "The target rejects the request: check the job's params, and whether it needs scheme https."],
  [/HTTP status 429/, "The target limits how often it is asked: raise scrape_interval or its limit."],
  [/HTTP status (\d+)/, "The target, or a proxy before it, failed with status $1: look for the cause in its log."],
  [/connection refused/, "Nothing listens on $host: start the exporter, or correct the port."],
  [
    /no such host|lookup|dns error/,
    "The name in $host does not resolve: correct it, or the DNS settings of the nodes.",
  ],
  [
    /no route to host|unreachable/,
    "The network has no route to $host: check that the machine is on and its address is right.",
  ],
  [
    /deadline exceeded|timed out|timeout/,
    "$host did not answer within $timeout: check the firewall, or raise scrape_timeout if the target is slow.",
  ],
  [/HTTP response to (an )?HTTPS/, "The target speaks plain HTTP: set scheme to http."],
  [/invalid HTTP version|malformed HTTP/, "$host does not speak plain HTTP: correct the port, or set scheme to https."],
  [
    /unknown authority|not signed by/,
    "The certificate of the target is not trusted: set ca_file in tls_config to its issuer.",
  ],
  [
    /for another name|certificate is valid for/,
    "The certificate is for another name: set server_name in tls_config to a name that it has.",
  ],
  [
    /client certificate|certificate required/,
    "The target wants a client certificate: set cert_file and key_file in tls_config.",
  ],
  [
    /expired|not (yet valid|valid yet)/i,
    "The certificate of the target is not valid at this time: renew it, or correct the clock.",
  ],
  [/certificate|TLS/, "No TLS connection could be made: give the target a current certificate and TLS 1.2 or later."],
  [/^gzip/, "The compressed answer is damaged: set enable_compression to false."],
  [/redirect/, "The target redirects too often: set the address and metrics_path to the final URL."],
  [
    /reset|closed|EOF|reading the body/,
    "$host closed the connection early: look for a crash in its log, and check whether it needs scheme https.",
  ],
];

export function diagnose({ scrapeUrl, scrapeTimeout }: Target, error: string): string {
  const [, host, path] = /^\w+:\/\/([^/?]*)([^?]*)/.exec(scrapeUrl) ?? [];
  const cause = error.replace(/^Get "(?:[^"\\]|\\.)*": /, "");
  for (const [pattern, sentence] of CAUSES) {
    const found = pattern.exec(cause);
    if (!found) continue;
    const values: Record<string, string> = { host, path, timeout: scrapeTimeout, 1: found[1] };
    return sentence.replace(/\$(\w+)/g, (_, name) => values[name]);
  }
  return `The scrape failed: request ${scrapeUrl} from a node's machine to see what the target answers.`;
}
