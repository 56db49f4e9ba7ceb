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
