"""The installations that are tried, and their sizes."""

import collections

Shape = collections.namedtuple("Shape", "about nodes traits")
SHAPES = {
    "one": Shape("one node that splits and shards its queries", 1, "split"),
    "three": Shape("three nodes", 3, ""),
    "bucket": Shape("three nodes with a bucket", 3, "bucket"),
    "tenant": Shape("a tenant beside another one with the same series", 3, "bucket tenant split"),
    "faults": Shape("nodes are stopped or killed and miss writes; series are deleted", 3, "faults deletions"),
    "bucket-faults": Shape("the same with a bucket", 3, "bucket faults deletions"),
    "growing": Shape("three nodes become five", 3, "growing"),
    "moved-in": Shape("three nodes, of which the first starts on a copy of the directory of Prometheus", 0, "moved-in"),
    "sites": Shape("two nodes query three sites, which have `job` as their external label", 2, "sites"),
    "pair": Shape("an HA pair with gaps; only Koios judges", 3, "pair faults"),
    "scraped": Shape("scraped targets, failed scrapes and restarts; only Koios judges", 3, "scraped faults"),
    "scraped-bucket": Shape("the same with a bucket", 3, "scraped faults bucket"),
}
MINUTE, HOUR = 60_000, 3_600_000  # All times are milliseconds.
PODS, WIDE = 72, 10_500  # Pushdown begins at 200 series, and divides its work among the nodes from 30,000 copies on.
SPEED = 15  # Scraped shapes run in real time, with durations that are this many times shorter.
TURNS, SCRAPED_TURNS_MIN = 60, 36  # Each turn adds samples and then checks answers.
