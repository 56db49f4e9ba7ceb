"""Draws PromQL.

`<name>` stands for one of the alternatives of that name, and `<name=>` for the last one chosen in the same alternative.
Each operand is in parentheses, by which the shrinking finds it.
"""

import random
import re


def alternatives(text: str) -> list[str]:
    """They are separated by semicolons and lines. `3* x` counts three times."""
    parts = (re.fullmatch(r"(?:(\d+)\* ?)?(.*)", part.strip()) for part in re.split("[;\n]", text.strip()))
    return [part[2] for part in parts for _ in range(int(part[1] or 1))]


OVER_TIME = "avg avg sum sum min max max count last first present absent stddev stdvar mad ts_of_min ts_of_max ts_of_first ts_of_last"
PRODUCTIONS = {
    "query": "10* <vector>; 5* <aggregation>; 6* <panel>; <scalar>; 2* <histograms>",
    "instant": "12* <query>; <matrix>; sort(<vector>); sort_desc(<vector>); sort_by_label(<leaf>, 'pod'); sort_by_label_desc(<leaf>, 'job', 'instance')",
    "leaf": "2* <selector><when>; <rate>(<selector>[<range>]<when>); <over_time>(<selector>[<range>]<when>)",
    "vector": """8* <leaf>; 7* <aggregation>; 5* <join>; 4* <of_matrix>; 3* <of_vector>; 3* <of_histograms>; <relabelled>
        3* (<vector>) <operator> (<scalar>); (<scalar>) <operator> (<vector>)""",
    "aggregation": """12* <aggregate> <grouping> (<vector>); 2* topk <grouping> (<k>, <vector>); bottomk <grouping> (<k>, <vector>)
        quantile <grouping> (<share>, <vector>); <rare_aggregation>""",
    "rare_aggregation": "limitk <grouping> (<k>, <vector>); limit_ratio(<share>, <vector>); 2* count_values <grouping> ('<label>', sgn(<vector>))",
    "aggregate": "6* sum; 2* avg; 3* count; 2* min; 3* max; group; stddev; stdvar",
    "grouping": "2*; 6* by (<labels>); without (pod, instance); without (pod, instance, <labels>); without (<labels>)",
    "join": """3* (<vector>) <set> <matching> (<vector>); (<vector>) <operator> <matching> (<vector>)
        2* (<aggregate> by (<labels>) (<vector>)) <operator> <fill> (<aggregate> by (<labels=>) (<vector>))
        2* (<vector>) <operator> on (<labels>) group_left () <fill> (<aggregate> by (<labels=>) (<vector>))
        (<aggregate> without (<labels>) (<selector>)) <operator> ignoring (<labels=>) group_right () (<selector=><when>)
        2* (<vector>) <operator> on (namespace, pod) group_left (<copied>) (pod_info{<matchers>}<when>)
        (pod_info) <operator> on (pod) group_right (<copied>) (<vector>)
        (<leaf>) <operator> on (pod, container) group_left (<copied>) (container_info)
        (<selector>) <operator> <fill> (<selector=> offset <range>); (<leaf>) <set> ((<leaf=>) <operator> <number>)""",
    "matching": "; on (); 3* on (<labels>); on (pod, container); ignoring (<labels>); ignoring (code, method, container, le)",
    "copied": "2*; 2* node; image; job; method; node, code",
    "fill": "12*; fill (0); fill_left (1); fill_right (-1)",
    "set": "and; or; unless",
    "operator": "2* +; 2* -; 3* *; 3* /; %; ^; atan2; 3* >; <; >=; <=; ==; !=; > bool; == bool; <= bool",
    "matrix": "3* <selector>[<range>]<when>; 2* (<vector>)[<range>:<resolution>]<when>",
    "of_matrix": """4* <rate>(<matrix>); 9* <over_time>(<matrix>); quantile_over_time(<share>, <matrix>); predict_linear(<matrix>, <scalar>)
        double_exponential_smoothing(<matrix>, 0.3, 0.6); <extended>""",
    "extended": """rate(<float_selector>[<range>] smoothed); increase(<float_selector>[<range>] anchored); <float_selector> smoothed
        delta(<float_selector>[<range>] smoothed); changes(<float_selector>[<range>] anchored)""",
    "rate": "4* rate; 2* increase; 2* irate; delta; idelta; deriv; resets; changes",
    "over_time": ";".join(f"{name}_over_time" for name in OVER_TIME.split()),
    "of_vector": """4* <math>(<vector>); <date>(timestamp(<vector>)); -(<vector>); 2* timestamp(<vector>); absent(<vector>); vector(<scalar>)
        clamp(<vector>, <scalar>, <scalar>); clamp_min(<vector>, <scalar>); clamp_max(<vector>, <scalar>); round(<vector>, <number>)
        <periodic>(atan(<vector>)); info(<leaf>); info(<vector>, {__name__='pod_info', node=~'node[1-4]'})""",
    "math": "3* abs; ceil; floor; round; sgn; sqrt; exp; ln; log2; log10; deg; rad; acos; acosh; asin; asinh; atanh; tanh",
    "periodic": "sin; cos; tan; sinh; cosh",
    "date": "minute; hour; day_of_week; day_of_month; day_of_year; days_in_month; month; year",
    "relabelled": """label_replace(<vector>, '<label>', '$1', 'pod', 'pod-(.*)-.*'); label_replace(<vector>, '<label>', '', 'job', 'job1')
        label_replace(<vector>, 'node', 'x$1', '<label>', '(.+)'); label_join(<vector>, '<label>', '/', '<label>', 'pod')""",
    "histograms": """<native>{<matchers>}<when>; 4* <rate>(<native>{<matchers>}[<range>]<when>); 4* sum <grouping> (<histograms>)
        avg <grouping> (<histograms>); (<histograms>) <operator> (<number>); (<histograms>) + (<histograms>); <rare_histograms>""",
    "rare_histograms": """(<native>) - (<native=> offset <range>); sum_over_time(<native>[<range>]); avg_over_time((<histograms>)[<range>:2m])
        rate((<histograms>)[<range>:1m]); (<histograms>) </ 0.7; (<histograms>) >/ 1""",
    "buckets": "2* <histograms>; rate(request_seconds_bucket{<matchers>}[<range>]); sum by (le, <labels>) (increase(request_seconds_bucket[<range>]<when>))",
    "of_histograms": """4* histogram_quantile(<share>, <buckets>); 2* histogram_fraction(<number>, <number>, <buckets>)
        histogram_quantiles(<buckets>, 'q', 0.5, 0.99); 2* histogram_count(<histograms>); histogram_sum(<histograms>)
        histogram_avg(<histograms>); histogram_stddev(<histograms>); histogram_stdvar(<histograms>)""",
    "scalar": "12* <number>; time(); time() % 7; 2* scalar(<aggregate>(<vector>)); scalar(<vector>); <constant>",
    "constant": "pi(); step(); range(); start(); end(); NaN; Inf; -Inf",
    "number": "3* 0; 3* 1; 2; 0.5; 0.1; -1; 100; 1e9",
    "share": "3* 0.5; 2* 0.9; 2* 0.99; 0; 1; -0.3; (time() % 7) / 7",
    "k": "3* 1; 3* 3; 2* 10; 500; 0; time() % 7; scalar(count(up == 0))",
    "selector": """10* <float_selector>; 2* <native>{<matchers>}; {__name__=~'container_.*', <matchers>}
        {__name__=~'<floats>|<floats>', <matchers>}""",
    "float_selector": "10* <floats>{<matchers>}; {'process.state', <matchers>}",
    "floats": "4* http_requests_total; 3* container_cpu_seconds_total; 3* container_memory_bytes; 3* odd_value; request_seconds_bucket; up; container_info",
    "native": "3* rpc_seconds; queue_seconds; shifting",
    "matchers": "7*; 3* <matcher>; <matcher>, <matcher>; pod=~'<pattern>'; pod!~'<pattern>'",
    "pattern": """4* <prefix><digits>-<digits>; 2* <pattern>|<pattern>; (<pattern>); ^(?:<pattern>)$; (?i)<pattern>; <pattern>|
        .*<digits>.*; <prefix>.*<digits>""",
    "prefix": "4* pod-; Pod-; pod.; .*; .+-; (pod|job)-; [a-z]+-; (?i:POD)-",
    "digits": "3* 0; 2* 1; 3; 12; .*; .+; .; .?; [0-4]; [^1]+; (0|1|22|); 1?; (1|2)(0|1|2); 2* <digits><digits>",
    "matcher": """namespace='ns1'; namespace!='ns2'; namespace=~'ns0|ns3|ns4|'; pod=~'pod-.*'; pod=~'.*-[1-9]'; pod!~'pod-1.*'; pod='pod-3-1'
        pod=~'(?i)POD-[2-6].+'; container!=''; container=''; code!~'5..'; code=~'|200'; method=~'.*sch.*|get'; <label>=~'.*'; <label>=~'.+'
        <label>!~'.+'; <label>!~''; Zone!~'b.c'; 'k8s.phase'!='put'; job=~'job(0|1)'; instance=~'.*1.*:.*0'; le!='0.5'; pod=~'^pod-\\\\d+-0$'""",
    "label": "3* namespace; 2* job; 2* pod; instance; code; method; container; node; le; Zone; missing",
    "labels": "8* <label>; 4* <label>, <label>; __name__; __name__, <label>; 'k8s.phase'",
    "range": "45s; 1m; 2* 2m; 5* 5m; 2* 10m; 947s; 30m; 60m; 150m",
    "resolution": "; 1m; 2* 5m; 97s",
    "when": "24*; 3* <space>offset <range>; <space><other_time>",
    "other_time": "2* offset -4m; @ start(); @ end(); @ <time>; @ end() offset 10m",
    "wide": "wide_total; 2* <rate>(wide_total[10m]); (wide_total) > 10; <over_time>(wide_total[<range>])",
    "panel": """3* sum by (<labels>) (<rate>(<float_selector>[<range>])); 2* <aggregate> by (<labels>) (<selector>)
        (sum by (<label>) (rate(http_requests_total{code=~'5..'}[<range>]))) / (sum by (<label=>) (rate(http_requests_total[<range=>])))
        2* <aggregate> by (<labels>) ((<leaf>) * on (namespace, pod) group_left (<copied>) (pod_info))
        sum by (node) ((irate(container_cpu_seconds_total{container!=''}[5m])) * on (pod) group_left (node) (topk by (pod) (1, max by (pod, node) (pod_info))))
        histogram_quantile(0.99, sum by (le, <label>) (rate(request_seconds_bucket[<range>])))
        histogram_quantile(0.9, sum by (<label>) (rate(<native>[<range>]))); histogram_count(sum(increase(<native>[<range>])))
        topk(5, sum by (pod) (<leaf>)); topk(5, <leaf>); (sum((<leaf>) > 100)) or (vector(0)); count(count by (<label>) (<selector>))
        (sum by (pod) (rate(http_requests_total[5m]))) and (topk(3, sum by (pod) (rate(http_requests_total[30m] @ end()))))
        max_over_time((sum by (<label>) (<leaf>))[30m:1m]); (<selector> offset 10m) unless (<selector=>); absent((up{<matchers>}) == 1)
        ((predict_linear(container_memory_bytes[30m], 3600)) < 0) and on (pod) ((up) == 1); max by (job) (time() - (timestamp(<selector>)))
        ((max(<leaf>)) - (min(<leaf=>))) / (count(<leaf=>)); count by (__name__) ({job='job1'}); sum by (<label>) ((<leaf>) > bool 1)
        2* <aggregate> by (<label>) (<wide>); topk by (code) (2, <wide>); <aggregate> by (job) ({__name__=~'.+', <matchers>})""",
}
GRAMMAR = {name: alternatives(text) for name, text in PRODUCTIONS.items()} | {"space": [" "]}
SCRAPED_GRAMMAR = GRAMMAR | {
    "native": ["request_seconds"],
    "wide": ["<leaf>"],
    "extended": ["<leaf>"],
    "other_time": ["@ start()", "@ end()"],
}


def expand(rng: random.Random, grammar: dict[str, list[str]], name: str, depth: int) -> str:
    chosen = {}

    def choose(match: re.Match[str]) -> str:
        if not match[2]:
            chosen[match[1]] = expand(rng, grammar, match[1], depth - (name == "vector"))
        return chosen[match[1]]

    return re.sub(r"<(\w+)(=?)>", choose, rng.choice(grammar["leaf" if name == "vector" and depth <= 0 else name]))
