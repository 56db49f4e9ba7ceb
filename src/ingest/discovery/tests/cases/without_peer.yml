# What came after the versions of Prometheus that the tests can run.
cases:
- config: {aws_sd_configs: [{role: ec2, region: r, access_key: k, secret_key: k-secret}]}
  labels:
  - {__address__: '[2001:db8::2]:80', __meta_ec2_region: r, __meta_ec2_vpc_id: v, __meta_ec2_subnet_id: ',s,',
     __meta_ec2_ipv6_addresses: ',2001:db8::1,2001:db8::2,', __meta_ec2_primary_ipv6_addresses: ',,2001:db8::2,',
     __meta_ec2_default_ipv6_address: '2001:db8::2'}
- config: {digitalocean_sd_configs: [{role: databases, port: 9273}]}
  labels:
  - {__address__: 'inner.test:9273', __meta_digitalocean_db_host: outer.test, __meta_digitalocean_db_private_host: inner.test,
     __meta_digitalocean_db_engine: pg, __meta_digitalocean_db_num_nodes: '2', __meta_digitalocean_db_tag_live: 'true'}
- config: {docker_sd_configs: [{host: 'http://docker.test'}]}
  labels:
  - &owner {__address__: '[::1]:80', __meta_docker_network_ip: '::1', __meta_docker_container_id: a, __meta_docker_container_name: /a,
            __meta_docker_container_image: 'shop:1', __meta_docker_container_image_id: 'sha256:1'}
  - &guest {<<: *owner, __meta_docker_container_id: b, __meta_docker_container_network_mode: 'container:a'}
- config: {docker_sd_configs: [{host: 'http://docker.test', match_first_network: false}]}
  labels:
  - *owner
  - *guest
  - {<<: *owner, __address__: '127.1.0.1:80', __meta_docker_network_ip: 127.1.0.1}
  - {<<: *guest, __address__: '127.1.0.1:80', __meta_docker_network_ip: 127.1.0.1}
- config: {openstack_sd_configs: [{role: loadbalancer, region: r}]}
  env: {OS_AUTH_URL: 'http://os.test', OS_USERNAME: u, OS_PASSWORD: x, OS_USER_DOMAIN_NAME: d}
  labels:
  - {__address__: '127.1.0.1:8088', __meta_openstack_loadbalancer_id: a, __meta_openstack_loadbalancer_vip: 127.1.0.1,
     __meta_openstack_loadbalancer_floating_ip: 127.2.0.1, __meta_openstack_loadbalancer_tags: 'a,b'}
- config: {outscale_sd_configs: [{access_key: k, secret_key: k-secret}]}
  labels:
  - {__address__: '127.2.0.1:80', __meta_outscale_vm_instance_id: i, __meta_outscale_vm_public_ip: 127.2.0.1,
     __meta_outscale_vm_region: eu-west-2, __meta_outscale_vm_tag_a_b: c}
- config: {scaleway_sd_configs: [{role: instance, project_id: p, access_key: k, secret_key: s}]}
  labels:
  - {__address__: '127.1.0.1:80', __meta_scaleway_instance_private_ipv4: 127.1.0.1, __meta_scaleway_instance_zone: fr-par-1,
     __meta_scaleway_instance_region: fr-par, __meta_scaleway_instance_id: s}
  - {__address__: '127.2.0.2:80', __meta_scaleway_instance_public_ipv4: 127.2.0.2}
- config: {stackit_sd_configs: [{project: p, service_account_key_path: account.json}]}
  labels:
  - {__address__: '127.2.0.1:80', __meta_stackit_project: p, __meta_stackit_id: s, __meta_stackit_public_ipv4: 127.2.0.1,
     __meta_stackit_private_ipv4_my_net: 127.1.0.1, __meta_stackit_label_a: b, __meta_stackit_labelpresent_a: 'true'}
- config:
    consul_sd_configs:
    - {server: consul.test, scheme: https, path_prefix: /c, username: u, password: p, namespace: a, partition: b, filter: f, services: [web]}
  labels: []
- {config: {hetzner_sd_configs: [{role: hcloud, label_selector: a=b}]}, labels: []}
- config: {ecs_sd_configs: [{region: s, access_key: k, secret_key: k-secret}]}
  labels:
  - {<<: &ecs {__meta_ecs_region: s, __meta_ecs_cluster: shop, __meta_ecs_cluster_arn: 'arn:c', __meta_ecs_tag_cluster_a_b: c},
     __address__: '127.1.0.1:80', __meta_ecs_ip_address: 127.1.0.1, __meta_ecs_network_mode: awsvpc, __meta_ecs_task_arn: 'arn:t1',
     __meta_ecs_task_group: 'service:web', __meta_ecs_service: web, __meta_ecs_service_status: ACTIVE, __meta_ecs_public_ip: 127.2.0.1}
  - {<<: *ecs, __address__: '127.1.0.2:80', __meta_ecs_ip_address: 127.1.0.2, __meta_ecs_network_mode: bridge,
     __meta_ecs_task_arn: 'arn:t2', __meta_ecs_container_instance_arn: 'arn:h', __meta_ecs_ec2_instance_id: i-1,
     __meta_ecs_ec2_instance_private_ip: 127.1.0.2, __meta_ecs_tag_ec2_Name: host}
- config: {msk_sd_configs: [{region: s, access_key: k, secret_key: k-secret, port: 11001}]}
  labels:
  - {<<: &msk {__meta_msk_cluster_arn: 'arn:k/a', __meta_msk_cluster_tag_a: b, __meta_msk_cluster_kafka_version: 3.9.x},
     __address__: 'b-1.test:11001', __meta_msk_node_type: BROKER, __meta_msk_broker_id: '1', __meta_msk_broker_endpoint_index: '0'}
  - {<<: *msk, __address__: 'c-1.test:11001', __meta_msk_node_type: CONTROLLER, __meta_msk_controller_endpoint_index: '0'}
- config: {rds_sd_configs: [{region: s, access_key: k, secret_key: k-secret, filters: [{name: engine, values: [aurora-mysql]}]}]}
  labels:
  - {__address__: 'db.test:80', __meta_rds_cluster_arn: 'arn:d', __meta_rds_cluster_multi_az: 'true', __meta_rds_cluster_tag_a: b,
     __meta_rds_cluster_cluster_create_time: '2026-01-02T03:04:05Z', __meta_rds_cluster_serverless_v2_platform_version: '3',
     __meta_rds_instance_identifier: one, __meta_rds_instance_is_cluster_writer: 'true', __meta_rds_instance_endpoint_address: db.test,
     __meta_rds_instance_endpoint_port: '3306', __meta_rds_instance_performance_insights_kms_key_id: key}
- config:
    elasticache_sd_configs:
    - {region: s, access_key: k, secret_key: k-secret, clusters: ['arn:aws:elasticache:s:1:replicationgroup:carts']}
  labels:
  - {__address__: 'any.test:6379', __meta_elasticache_deployment_option: serverless, __meta_elasticache_serverless_cache_arn: 'arn:s',
     __meta_elasticache_serverless_cache_endpoint_address: any.test, __meta_elasticache_serverless_cache_endpoint_port: '6379',
     __meta_elasticache_serverless_cache_subnet_id_0: x, __meta_elasticache_serverless_cache_subnet_id_1: z,
     __meta_elasticache_serverless_cache_tag_a: b}
  - {__address__: 'node.test:6380', __meta_elasticache_deployment_option: node, __meta_elasticache_cache_cluster_arn: 'arn:n',
     __meta_elasticache_cache_cluster_replication_group_id: carts, __meta_elasticache_cache_cluster_node_id: '0001',
     __meta_elasticache_cache_cluster_node_endpoint_address: node.test, __meta_elasticache_cache_cluster_node_endpoint_port: '6380',
     __meta_elasticache_cache_cluster_tag_a: b}
- config: {oci_sd_configs: [{region: r, tenancy: t, user: u, fingerprint: f, key_file: api.key}]}
  labels: &oci
  - {__address__: '127.1.0.1:80', __meta_oci_tenancy_id: t, __meta_oci_instance_id: i, __meta_oci_compartment_id: c, __meta_oci_tag_a: b, __meta_oci_vnic_id: first,
     __meta_oci_defined_tag_ops_cost_center: '42', __meta_oci_private_ip: 127.1.0.1, __meta_oci_ipv6_addresses: ',::1,::2,'}
- config: {oci_sd_configs: [{region: r, auth: instance_principal, compartments: [c]}]}
  env: {OCI_METADATA_BASE_URL: 'http://metadata.test'}
  labels: *oci
files:
  account.json: {credentials: {kid: k, iss: i, sub: s, aud: a, privateKey: RSA_KEY}}
routes:
- {url: ec2.r.amazonaws.com, needs: [DescribeAvailabilityZones], status: 403}
- url: ec2.r.amazonaws.com
  needs: [NextToken=a+b]
  text: |
    <DescribeInstancesResponse><reservationSet><item><instancesSet><item><instanceId>terminated</instanceId></item><item>
      <vpcId>v</vpcId>
      <networkInterfaceSet><item><subnetId>s</subnetId><attachment><deviceIndex>1</deviceIndex></attachment><ipv6AddressesSet>
        <item><ipv6Address>2001:db8::1</ipv6Address></item>
        <item><ipv6Address>2001:db8::2</ipv6Address><isPrimaryIpv6>true</isPrimaryIpv6></item>
      </ipv6AddressesSet></item></networkInterfaceSet>
    </item></instancesSet></item></reservationSet></DescribeInstancesResponse>
- {url: ec2.r.amazonaws.com, text: <DescribeInstancesResponse><reservationSet/><nextToken>a+b</nextToken></DescribeInstancesResponse>}
- url: api.digitalocean.com/v2/databases
  json: {databases: [{engine: pg, num_nodes: 2, tags: [live], connection: {host: outer.test}, private_connection: {host: inner.test}}]}
- {url: docker.test/networks, json: []}
- url: docker.test/containers/json
  json:
  - {Id: a, <<: &image {Image: 'shop:1', ImageID: 'sha256:1'}, Names: [/a],
     NetworkSettings: {Networks: {z: {IPAddress: 127.1.0.1}, a: null, b: {GlobalIPv6Address: '::1'}}}}
  - {Id: b, <<: *image, Names: [/a], HostConfig: {NetworkMode: 'container:a'}}
  - {Id: cycle, Names: [/c], HostConfig: {NetworkMode: 'container:cycle'}}
- url: os.test/v3/auth/tokens
  needs: ['{"domain": {"name": "d"}, "name": "u", "password": "x"}']
  json:
    token:
      catalog:
      - {type: network, endpoints: &endpoints [{interface: public, region: r, url: 'http://os.test/v2.0/'}]}
      - {type: load-balancer, endpoints: *endpoints}
- {url: os.test/v2.0/floatingips, json: {floatingips: [{port_id: p, floating_ip_address: 127.2.0.1}]}}
- {url: os.test/v2.0/lbaas/loadbalancers, json: {loadbalancers: [{id: a, vip_address: 127.1.0.1, vip_port_id: p, tags: [a, b]}, {id: b}]}}
- url: os.test/v2.0/lbaas/listeners
  json:
    listeners:
    - {protocol: HTTP, protocol_port: 80, loadbalancers: [{id: b}]}
    - {protocol: PROMETHEUS, protocol_port: 8088, loadbalancers: [{id: a}]}
- url: api.eu-west-2.outscale.com/api/v1/ReadVms
  needs: [Credential=k/]
  json: {Vms: [{VmId: i, PublicIp: 127.2.0.1, Tags: [{Key: a.b, Value: c}]}, {VmId: stopped}]}
- {url: api.scaleway.com/instance/v1/zones/fr-par-1/servers, json: {servers: [{id: s, zone: fr-par-1, private_nics: [{id: six}, {id: nic}]}, {public_ip: {address: 127.2.0.2}}]}}
- {url: api.scaleway.com/ipam/v1/regions/fr-par/ips, needs: [resource_id=nic], json: {ips: [{address: 127.1.0.1/22}]}}
- {url: api.scaleway.com/ipam/v1/regions/fr-par/ips, needs: [resource_id=six], json: {ips: []}}
- {url: service-account.api.stackit.cloud/token, needs: [RS512, '"iss":"i"', '"sub":"s"', '"aud":"a"'], json: {access_token: granted}}
- url: iaas.api.eu01.stackit.cloud/v1/projects/p/servers
  needs: [details=true, Bearer granted]
  json: {items: [{id: s, labels: {a: b, c: 1}, nics: [{networkName: my-net, ipv4: 127.1.0.1, publicIp: 127.2.0.1}, {networkName: my-net}]}, {id: unconnected}]}
- {url: consul.test/c/v1/catalog/services, needs: [Basic dTpw, ns=a, partition=b, filter=f], headers: {X-Consul-Index: 1}, json: {other: []}}
- {url: api.hetzner.cloud/v1/servers, needs: [label_selector=a=b], json: {servers: []}}
- {url: api.hetzner.cloud/v1/networks, json: {networks: []}}
- {url: ecs.s.amazonaws.com, needs: [.ListClusters], json: {clusterArns: ['arn:c']}}
- {url: ecs.s.amazonaws.com, needs: [.DescribeClusters, TAGS], json: {clusters: [{clusterArn: 'arn:c', clusterName: shop, tags: [{key: a.b, value: c}]}]}}
- {url: ecs.s.amazonaws.com, needs: [.ListTasks, '"nextToken": "more"'], json: {taskArns: ['arn:t2', 'arn:t3']}}
- {url: ecs.s.amazonaws.com, needs: [.ListTasks, 'arn:c'], json: {taskArns: ['arn:t1'], nextToken: more}}
- url: ecs.s.amazonaws.com
  needs: [.DescribeTasks, '["arn:t1", "arn:t2", "arn:t3"]']
  json:
    tasks:
    - taskArn: 'arn:t1'
      group: 'service:web'
      attachments: [{type: ElasticNetworkInterface, details: [{name: privateIPv4Address, value: 127.1.0.1}, {name: networkInterfaceId, value: eni-1}]}]
    - {taskArn: 'arn:t2', containerInstanceArn: 'arn:h'}
    - {taskArn: 'arn:t3', lastStatus: PROVISIONING}
- {url: ecs.s.amazonaws.com, needs: [.DescribeServices, '["web"]'], json: {services: [{serviceName: web, status: ACTIVE}]}}
- {url: ecs.s.amazonaws.com, needs: [.DescribeContainerInstances], json: {containerInstances: [{containerInstanceArn: 'arn:h', ec2InstanceId: i-1}]}}
- url: ec2.s.amazonaws.com
  needs: [Filter.1.Value.1=i-1]
  text: |
    <DescribeInstancesResponse><reservationSet><item><instancesSet><item><instanceId>i-1</instanceId>
      <privateIpAddress>127.1.0.2</privateIpAddress><tagSet><item><key>Name</key><value>host</value></item></tagSet>
    </item></instancesSet></item></reservationSet></DescribeInstancesResponse>
- url: ec2.s.amazonaws.com
  needs: [Filter.1.Value.1=eni-1]
  text: |
    <DescribeNetworkInterfacesResponse><networkInterfaceSet><item><networkInterfaceId>eni-1</networkInterfaceId>
      <association><publicIp>127.2.0.1</publicIp></association></item></networkInterfaceSet></DescribeNetworkInterfacesResponse>
- url: kafka.s.amazonaws.com/api/v2/clusters
  json: {clusterInfoList: [{clusterArn: 'arn:k/a', tags: {a: b}, provisioned: {currentBrokerSoftwareInfo: {kafkaVersion: 3.9.x}}}]}
- url: kafka.s.amazonaws.com/v1/clusters/arn%3Ak%2Fa/nodes
  json: {nodeInfoList: [{brokerNodeInfo: {brokerId: 1.0, endpoints: [b-1.test]}}, {controllerNodeInfo: {endpoints: [c-1.test]}}]}
- url: rds.s.amazonaws.com
  needs: [Action=DescribeDBClusters]
  text: |
    <DescribeDBClustersResponse><DescribeDBClustersResult><DBClusters><DBCluster><DBClusterArn>arn:d</DBClusterArn>
      <MultiAZ>true</MultiAZ><ClusterCreateTime>2026-01-02T03:04:05.678Z</ClusterCreateTime>
      <ServerlessV2PlatformVersion>3</ServerlessV2PlatformVersion><TagList><Tag><Key>a</Key><Value>b</Value></Tag></TagList>
      <DBClusterMembers><DBClusterMember><DBInstanceIdentifier>one</DBInstanceIdentifier><IsClusterWriter>true</IsClusterWriter>
    </DBClusterMember></DBClusterMembers></DBCluster></DBClusters></DescribeDBClustersResult></DescribeDBClustersResponse>
- url: rds.s.amazonaws.com
  needs: ['Filters.Filter.1.Values.Value.1=arn:d', Filters.Filter.2.Name=engine]
  text: |
    <DescribeDBInstancesResponse><DescribeDBInstancesResult><DBInstances><DBInstance>
      <DBInstanceIdentifier>one</DBInstanceIdentifier><PerformanceInsightsKMSKeyId>key</PerformanceInsightsKMSKeyId>
      <Endpoint><Address>db.test</Address><Port>3306</Port></Endpoint></DBInstance>
      <DBInstance><DBInstanceIdentifier>being-created</DBInstanceIdentifier></DBInstance>
    </DBInstances></DescribeDBInstancesResult></DescribeDBInstancesResponse>
- url: elasticache.s.amazonaws.com
  needs: [Action=DescribeServerlessCaches]
  text: |
    <DescribeServerlessCachesResponse><DescribeServerlessCachesResult><ServerlessCaches><member><ARN>arn:s</ARN>
      <Endpoint><Address>any.test</Address><Port>6379</Port></Endpoint><SubnetIds><SubnetId>x</SubnetId><SubnetId>z</SubnetId></SubnetIds>
    </member></ServerlessCaches></DescribeServerlessCachesResult></DescribeServerlessCachesResponse>
- url: elasticache.s.amazonaws.com
  needs: [Action=DescribeCacheClusters, ShowCacheNodeInfo=true]
  text: |
    <DescribeCacheClustersResponse><DescribeCacheClustersResult><CacheClusters>
      <CacheCluster><ARN>arn:n</ARN><ReplicationGroupId>carts</ReplicationGroupId><CacheNodes><CacheNode><CacheNodeId>0001</CacheNodeId>
        <Endpoint><Address>node.test</Address><Port>6380</Port></Endpoint></CacheNode></CacheNodes></CacheCluster>
      <CacheCluster><ARN>arn:other</ARN><CacheNodes><CacheNode><Endpoint><Address>other.test</Address></Endpoint></CacheNode></CacheNodes>
    </CacheCluster></CacheClusters></DescribeCacheClustersResult></DescribeCacheClustersResponse>
- url: elasticache.s.amazonaws.com
  needs: [Action=ListTagsForResource, 'ResourceName=arn:n']
  text: &tags |
    <ListTagsForResourceResponse><ListTagsForResourceResult><TagList><Tag><Key>a</Key><Value>b</Value></Tag></TagList>
    </ListTagsForResourceResult></ListTagsForResourceResponse>
- {url: elasticache.s.amazonaws.com, needs: [Action=ListTagsForResource], text: *tags}
- url: identity.r.oci.oraclecloud.com/20160918/compartments
  needs: ['keyId="t/u/f"', compartmentId=t]
  json: [{id: c, lifecycleState: ACTIVE}, {id: gone, lifecycleState: DELETED}]
- {url: iaas.r.oraclecloud.com/20160918/instances, needs: [compartmentId=t], json: []}
- {url: iaas.r.oraclecloud.com/20160918/vnicAttachments, needs: [compartmentId=t], json: []}
- url: iaas.r.oraclecloud.com/20160918/instances
  needs: [page=more]
  json: [{id: i, compartmentId: c, freeformTags: {a: b}, definedTags: {ops: {cost-center: 42}}}]
- {url: iaas.r.oraclecloud.com/20160918/instances, needs: [compartmentId=c], headers: {opc-next-page: more}, json: [{id: terminated}]}
- url: iaas.r.oraclecloud.com/20160918/vnicAttachments
  json:
  - {id: a, instanceId: i, vnicId: second, lifecycleState: ATTACHED}
  - {id: b, instanceId: i, vnicId: first, lifecycleState: ATTACHED}
  - {id: c, instanceId: terminated, vnicId: gone, lifecycleState: DETACHED}
- {url: iaas.r.oraclecloud.com/20160918/vnics/first, json: {id: first, isPrimary: true, privateIp: 127.1.0.1, ipv6Addresses: ['::2', '::1']}}
- {url: iaas.r.oraclecloud.com/20160918/vnics/second, json: {id: second, privateIp: 127.1.0.2}}
- {url: metadata.test/instance/regionInfo, needs: [Bearer Oracle], json: {regionIdentifier: r, realmDomainComponent: oraclecloud.com}}
- {url: metadata.test/identity/cert.pem, file: api.pem}
- {url: metadata.test/identity/intermediate.pem, file: ca.pem}
- {url: metadata.test/identity/key.pem, file: api.key}
- {url: auth.r.oraclecloud.com/v1/x509, needs: ['keyId="t/fed-x509-sha256/', x-content-sha256], json: {token: granted}}
