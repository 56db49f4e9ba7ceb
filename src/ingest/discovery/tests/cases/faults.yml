# For `faults.rs`: the mechanisms that the other files lack, or have only with empty lists.
cases:
- config: {consul_sd_configs: [{server: registry.test}]}
- config: {nomad_sd_configs: [{server: 'http://registry.test'}]}
- config: {ec2_sd_configs: [{region: zones, access_key: k, secret_key: k-secret}]}
- config: {aws_sd_configs: [{role: ec2, region: zones, access_key: k, secret_key: k-secret}]}
- config: {nerve_sd_configs: [{servers: [zookeeper.test], paths: [/a]}]}
- config: {serverset_sd_configs: [{servers: [zookeeper.test], paths: [/a]}]}
- config: {http_sd_configs: [{url: 'http://registry.test/targets'}]}
- config: {kubernetes_sd_configs: [{api_server: 'http://registry.test', role: node}]}
routes:
- {url: registry.test/v1/catalog/services, headers: {X-Consul-Index: 1}, json: {web: [], db: null}}
- {url: registry.test/v1/health/service/web, json: [{Node: {Node: a, Address: 127.1.0.1}, Service: {Port: 1}}]}
- {url: registry.test/v1/health/service/db, json: [{Node: {Node: b, Address: 127.1.0.2, Datacenter: dc}, Service: {Port: 2}}]}
- {url: registry.test/v1/agent/self, json: {Config: {Datacenter: dc}}}
- {url: registry.test/v1/services, json: [{Namespace: default, Services: [{ServiceName: web}]}]}
- {url: registry.test/v1/service/web, json: [{ServiceName: web, Address: 127.1.0.1, Port: 1}]}
- url: ec2.zones.amazonaws.com
  needs: [DescribeAvailabilityZones]
  text: |
    <DescribeAvailabilityZonesResponse><availabilityZoneInfo>
      <item><zoneName>a</zoneName><zoneId>az1</zoneId></item>
    </availabilityZoneInfo></DescribeAvailabilityZonesResponse>
- url: ec2.zones.amazonaws.com
  text: |
    <DescribeInstancesResponse><reservationSet><item><instancesSet><item>
      <privateIpAddress>127.1.0.1</privateIpAddress><placement><availabilityZone>a</availabilityZone></placement>
    </item></instancesSet></item></reservationSet></DescribeInstancesResponse>
- {url: zookeeper.test, json: {host: a.test, port: 1, serviceEndpoint: {host: a.test, port: 1}}}
- {url: registry.test/targets, json: [{targets: ['a.test:1']}]}
- {url: registry.test/api/v1/nodes, needs: [watch=true], silence: true}
- url: registry.test/api/v1/nodes
  needs: [continue=next]
  json: {metadata: {resourceVersion: '1'}, items: [{metadata: {name: b}, status: &status {addresses: [{type: Hostname, address: h}]}}]}
- {url: registry.test/api/v1/nodes, json: {metadata: {continue: next}, items: [{metadata: {name: a}, status: *status}]}}
