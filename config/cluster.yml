# Configuration for all nodes of a cluster. Start the nodes in any order. The list `join` may contain the node itself.
# The targets are distributed among the nodes. One node scrapes each target, and two store its samples.

global:
  scrape_interval: 15s
  external_labels:
    cluster: eu-1

# Each group is evaluated by one node of the cluster.
rule_files:
  # - 'rules/*.yml'

alerting:
  alertmanagers:
    - scheme: https
      tls_config:
        ca_file: certs/ca.pem
      static_configs:
        - targets: ['alertmanager-1:9093', 'alertmanager-2:9093']

scrape_configs:
  - job_name: node
    file_sd_configs:
      - files: ['targets/node-*.yml']

  # Targets from an HTTP server. One node of each zone requests the list and shares it with the others. The last valid
  # list is kept on disk, so no target is lost when the server fails.
  - job_name: inventory
    http_sd_configs:
      - url: http://inventory.internal:8080/targets
        refresh_interval: 1m

  - job_name: api
    scheme: https
    authorization:
      credentials_file: secrets/api-token   # read at each scrape, so it can be rotated
    tls_config:
      ca_file: certs/ca.pem                 # reloaded when it changes
    static_configs:
      - targets: ['api.example.org:443']

koios:
  cluster:
    name: eu-1                 # a node with another cluster name cannot join
    # The same list on every node; it may contain the node itself. One DNS name with the addresses of all nodes works too.
    join: ['koios-1', 'koios-2', 'koios-3:7946']
    # Instead of join, if the network blocks UDP: the gRPC addresses of all nodes, the same list on every node. The nodes
    # then exchange their state over TCP, once per gossip interval.
    # static_peers: ['koios-1:10901', 'koios-2:10901', 'koios-3:10901']
    secret_file: secrets/cluster   # admits the nodes, and encrypts their traffic
    gossip_interval: 1s
    dead_node_retention: 10m   # when a dead node is forgotten. One that may have the last copy of some data stays for 13 days
    # zone: a                  # availability zone; copies go to different zones. Usually set per node with --zone
  scrape:
    replicas: 2                # number of nodes that store the samples of each target
  storage:
    objstore_config_file: bucket.yml   # Thanos' object storage configuration; without it, blocks are kept on the local disk
    wal_archive: auto          # auto | always | never: upload the WAL to the bucket
    wal_archive_interval: 15s  # how often. If the only node with a copy is lost, at most twice this much data is lost
  store:
    disk_cache_size: 20GiB     # disk space for blocks that were fetched from the bucket
    index_cache_size: 128MiB   # memory for the index cache: postings and series that queries selected
    rebalance_delay: 2m        # wait this long after a node joined or left before blocks move
  compact:                     # compaction of the shared bucket. One node at a time works on a compaction group
    include_thanos_blocks: false   # also compact blocks from Prometheus or Thanos. Only if no Thanos compactor works on the bucket
    # replica_labels: [replica]    # merge Thanos blocks that differ only in these labels
    concurrency: 1             # compaction groups that a node works on at the same time
    memory_limit: 512MiB       # for all compactions of a node together. One that needs more runs alone
    disk_limit: 20GiB          # the same for disk space
    delete_delay: 48h          # replaced blocks are deleted after this time
    retention_raw: 0           # 0: keep for ever. retention_5m and retention_1h are the same for downsampled blocks
  query:
    # replica_labels: [prometheus_replica]   # labels in which the two Prometheus of an HA pair differ. Koios' own replicas need none
    slot_label: replica        # shows Koios' own replicas to Thanos
    auto_downsampling: false   # range queries may read downsampled blocks with a resolution of up to step/5
    # partial_response: true   # if data may be missing, return what there is, even if sums are too low
    self_check_interval: 5s    # how often the node runs a small query, whose failure /cluster shows; 0s: never
    hedging: true              # if a node is slow, send the request to a second node too (at most 5 % of requests)
    max_series: 10000000       # maximum number of series that one query may select
    fragment_max_bytes: 1GiB   # chunk bytes that this node reads for one fragment of a query
