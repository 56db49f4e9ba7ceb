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
# Two resources each, so that one is left when the request for the other fails.
- config: {ecs_sd_configs: [{region: two, access_key: k, secret_key: k-secret}]}
- config: {msk_sd_configs: [{region: two, access_key: k, secret_key: k-secret, clusters: [a, b]}]}
- config: {rds_sd_configs: [{region: two, access_key: k, secret_key: k-secret, clusters: [one, 'arn:two']}]}
routes:
- {url: ecs.two.amazonaws.com, needs: [.ListClusters], json: {clusterArns: ['arn:a', 'arn:b']}}
- {url: ecs.two.amazonaws.com, needs: [.DescribeClusters], json: {clusters: [{clusterArn: 'arn:a'}, {clusterArn: 'arn:b'}]}}
- {url: ecs.two.amazonaws.com, needs: [.ListTasks, 'arn:a'], json: {taskArns: []}}
- {url: ecs.two.amazonaws.com, needs: [.ListTasks], json: {taskArns: ['arn:t']}}
- url: ecs.two.amazonaws.com
  needs: [.DescribeTasks]
  json: {tasks: [{attachments: [{type: ElasticNetworkInterface, details: [{name: privateIPv4Address, value: 127.1.0.1}]}]}]}
- {url: kafka.two.amazonaws.com/api/v2/clusters/a, json: {clusterInfo: {clusterArn: a, provisioned: {}}}}
- {url: kafka.two.amazonaws.com/api/v2/clusters/b, json: {clusterInfo: {clusterArn: b}}}
- {url: kafka.two.amazonaws.com/v1/clusters/a/nodes, json: {nodeInfoList: [{controllerNodeInfo: {endpoints: [c.test]}}]}}
- url: rds.two.amazonaws.com
  needs: [DBClusterIdentifier=one]
  text: |
    <DescribeDBClustersResponse><DescribeDBClustersResult><DBClusters><DBCluster><DBClusterArn>arn:one</DBClusterArn>
      <DBClusterIdentifier>one</DBClusterIdentifier></DBCluster></DBClusters></DescribeDBClustersResult></DescribeDBClustersResponse>
- url: rds.two.amazonaws.com
  needs: ['DBClusterIdentifier=arn:two']
  text: |
    <DescribeDBClustersResponse><DescribeDBClustersResult><DBClusters><DBCluster><DBClusterArn>arn:two</DBClusterArn>
    </DBCluster></DBClusters></DescribeDBClustersResult></DescribeDBClustersResponse>
- url: rds.two.amazonaws.com
  needs: ['Value.1=arn:one']
  text: &instances |
    <DescribeDBInstancesResponse><DescribeDBInstancesResult><DBInstances><DBInstance><Endpoint><Address>db.test</Address></Endpoint>
    </DBInstance></DBInstances></DescribeDBInstancesResult></DescribeDBInstancesResponse>
- {url: rds.two.amazonaws.com, needs: ['Value.1=arn:two'], text: *instances}
- {url: registry.test/v1/catalog/services, headers: {X-Consul-Index: 1}, json: {web: [], db: null}}
- {url: registry.test/v1/health/service/web, json: [{Node: {Node: a, Address: 127.1.0.1}, Service: {Port: 1}}]}
- {url: registry.test/v1/health/service/db, json: [{Node: {Node: b, Address: 127.1.0.2, Datacenter: dc}, Service: {Port: 2}}]}
- {url: registry.test/v1/agent/self, json: {Config: {Datacenter: dc}}}
- {url: registry.test/v1/services, json: [{Namespace: default, Services: [{ServiceName: web}, {ServiceName: db}]}]}
- {url: registry.test/v1/service/web, json: [{Namespace: default, ServiceName: web, Address: 127.1.0.1, Port: 1}]}
- {url: registry.test/v1/service/db, json: [{Namespace: default, ServiceName: db, Address: 127.1.0.2, Port: 1}]}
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
