# Kuma and Linode, compared with a Prometheus that has them.
cases:
- {targets: 2, config: {kuma_sd_configs: [{server: 'http://kuma.test'}]}}
- config: {linode_sd_configs: [{authorization: {credentials: t}, tag_separator: ;}]}
  targets: 1
  changed: {__meta_linode_gpus: '1', __meta_linode_ipv6_ranges: ';2001:db8::/64;'}
routes:
- url: kuma.test/v3/discovery:monitoringassignments
  needs: [POST, '"node": {"id": ', '"type_url": "type.googleapis.com/kuma.observability.v1.MonitoringAssignment"']
  json:
    version_info: '1'
    type_url: &type type.googleapis.com/kuma.observability.v1.MonitoringAssignment
    resources:
    - '@type': *type
      mesh: m
      service: web
      labels: {kuma.io/zone: a, team: b}
      targets:
      - {name: one, scheme: https, address: '127.1.0.1:1', metrics_path: /a, labels: {team: c}}
      - {name: two, scheme: http, address: '127.1.0.2:1', metricsPath: /b}
- {url: api.linode.com/v4/account/events, json: {data: [], page: 1, pages: 1}}
- url: api.linode.com/v4/linode/instances
  needs: [page=2, Bearer t]
  json:
    page: 2
    pages: 2
    data:
    - {id: 1, label: web, image: debian, region: eu, type: g6, status: running, group: g, hypervisor: kvm, tags: [a, b],
       backups: {enabled: true}, specs: {disk: 81920, memory: 4096, vcpus: 2, transfer: 4000, gpus: 1},
       ipv4: [127.1.0.1, 127.2.0.1, 127.2.0.2], ipv6: '::1/128'}
- {url: api.linode.com/v4/linode/instances, json: {data: [{id: 2, ipv4: []}], page: 1, pages: 2}}
- url: api.linode.com/v4/networking/ips
  json:
    pages: 1
    data:
    - {address: 127.1.0.1, public: false, rdns: null}
    - {address: 127.2.0.1, public: true, rdns: a.test}
    - {address: 127.2.0.2, public: true}
    - {address: '::1', public: true, rdns: b.test}
- {url: api.linode.com/v4/networking/ipv6/ranges, json: {pages: 1, data: [{range: '2001:db8::', prefix: 64, route_target: '::1'}]}}
