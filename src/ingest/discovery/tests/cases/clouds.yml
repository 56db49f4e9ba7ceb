# Azure, Google, Lightsail and OpenStack, compared with Prometheus.
cases:
- config: {azure_sd_configs: [{subscription_id: s, tenant_id: t, client_id: c, client_secret: x, resource_group: g}]}
  targets: 2
  changed: {__meta_azure_machine_size: B1s, __meta_azure_machine_resource_group: G}
- config: {gce_sd_configs: [{project: p, zone: z, filter: name=web*, tag_separator: ;, port: 9100}]}
  targets: 2
- config: {lightsail_sd_configs: [{region: eu-west-1, access_key: k, secret_key: k-secret}]}
  targets: 1
- config:
    openstack_sd_configs:
    - {role: instance, region: r, identity_endpoint: 'https://os.test/v3', all_tenants: true,
       username: u, password: x, domain_name: d, project_name: p}
  targets: 3
  changed: {__meta_openstack_instance_image: debian}
- config:
    openstack_sd_configs:
    - {role: hypervisor, region: r, identity_endpoint: 'https://os.test/v3/', availability: admin,
       application_credential_name: a, application_credential_secret: x, userid: u}
  targets: 1
files:
  .config/gcloud/application_default_credentials.json:
    {type: service_account, client_email: a@p.test, private_key_id: k1, private_key: RSA_KEY}
routes:
- url: login.microsoftonline.com/t/oauth2/token
  json: &token {access_token: granted, token_type: Bearer, expires_in: 3600, expires_on: '4000000000'}
- url: login.microsoftonline.com/t/oauth2/v2.0/token
  needs: [client_id=c, client_secret=x, 'scope=https://management.azure.com/.default']
  json: *token
- url: &machines management.azure.com/subscriptions/s/resourceGroups/g/providers/Microsoft.Compute/virtualMachines
  needs: [skip=1, Bearer granted]
  json:
    value:
    - &machine
      id: /subscriptions/s/resourceGroups/G/providers/Microsoft.Compute/virtualMachines/web
      name: web
      type: vm
      location: west
      tags: {cost-center: a}
      properties:
        hardwareProfile: {vmSize: B1s}
        osProfile: {computerName: web1}
        storageProfile: {osDisk: {osType: Linux}}
        networkProfile: {networkInterfaces: [{id: /nic/second}, {id: /nic/first}]}
- url: *machines
  json:
    nextLink: https://management.azure.com/subscriptions/s/resourceGroups/g/providers/Microsoft.Compute/virtualMachines?skip=1
    value:
    - {<<: *machine, properties: {storageProfile: {osDisk: {}}, networkProfile: {networkInterfaces: [{id: /nic/deallocated}]}}}
    - {<<: *machine, properties: {storageProfile: {osDisk: {}}, networkProfile: {networkInterfaces: [{id: /nic/deleted}]}}}
- url: management.azure.com/subscriptions/s/resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets
  json: {value: [{name: set, id: /subscriptions/s/resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets/set}]}
- url: management.azure.com/subscriptions/s/resourceGroups/g/providers/Microsoft.Compute/virtualMachineScaleSets/set/virtualMachines
  json: {value: [{<<: *machine, name: set_0}]}
- url: management.azure.com/nic/first
  json:
    properties:
      primary: true
      ipConfigurations: [{properties: {privateIPAddress: 127.1.0.1, publicIPAddress: {properties: {ipAddress: 127.2.0.1}}}}]
- url: management.azure.com/nic/second
  json: {properties: {primary: false, ipConfigurations: [{properties: {privateIPAddress: 127.1.0.2}}]}}
- {url: management.azure.com/nic/deallocated, json: {properties: {ipConfigurations: [{properties: {privateIPAddress: 127.1.0.3}}]}}}
- {url: management.azure.com/nic/deleted, status: 404, json: {error: {code: NotFound}}}

- url: oauth2.googleapis.com/token
  needs: ['"iss":"a@p.test"', '"kid":"k1"', '"aud":"https://oauth2.googleapis.com/token"', auth/compute.readonly]
  json: *token
- url: compute.googleapis.com/compute/v1/projects/p/zones/z/instances
  needs: [pageToken=next, filter=name=web*, Bearer granted]
  json:
    items:
    - id: '18446744073709551615'
      name: web
      zone: zones/z
      status: RUNNING
      machineType: types/e2
      tags: {items: [a, b]}
      labels: {my-team: a}
      metadata: {items: [{key: start-up, value: "two\nlines"}, {key: empty}]}
      networkInterfaces:
      - {name: nic0, network: net, subnetwork: sub, networkIP: 127.1.0.1, accessConfigs: [{type: ONE_TO_ONE_NAT, natIP: 127.2.0.1}]}
      - {name: nic1, networkIP: 127.1.0.2}
- url: compute.googleapis.com/compute/v1/projects/p/zones/z/instances
  json: {nextPageToken: next, items: [{id: '1'}, {id: '2', networkInterfaces: [{name: nic0, networkIP: 127.1.0.3,
    accessConfigs: [{type: DIRECT_IPV6, natIP: 127.2.0.3}]}]}]}

- url: lightsail.eu-west-1.amazonaws.com
  needs: [Lightsail_20161128.GetInstances, /eu-west-1/lightsail/, application/x-amz-json-1.1]
  json:
    instances:
    - {name: starting}
    - {name: web, location: {availabilityZone: a}, blueprintId: debian, bundleId: nano, state: {name: running}, supportCode: 1/i,
       privateIpAddress: 127.1.0.1, publicIpAddress: 127.2.0.1, ipv6Addresses: ['::1'], tags: [{key: a.b, value: c}, {key: d}]}

- &login
  url: os.test/v3/auth/tokens
  needs:
  - '{"methods": ["password"], "password": {"user": {"domain": {"name": "d"}, "name": "u", "password": "x"}}}'
  - '"scope": {"project": {"domain": {"name": "d"}, "name": "p"}}'
  status: 201
  headers: {X-Subject-Token: granted}
  json:
    token:
      catalog:
      - {type: network, endpoints: [{interface: public, region: r, url: 'https://os.test/network/'}]}
      - type: compute
        endpoints:
        - {interface: public, region: other, url: 'https://os.test/other'}
        - {interface: public, region: r, url: 'https://os.test/v2.1'}
        - {interface: admin, region_id: r, url: 'https://os.test/admin'}
- {<<: *login, needs: ['"application_credential": {"name": "a", "secret": "x", "user": {"id": "u"}}']}
# Older versions of Prometheus ask the compute service for floating addresses.
- {url: os.test/v2.1/os-floating-ips, json: {floating_ips: [{id: f, instance_id: i1, fixed_ip: 127.1.0.1, ip: 127.2.0.1}]}}
- {url: os.test/network/v2.0/ports, json: {ports: [{id: p1, device_id: i1}]}}
- url: os.test/network/v2.0/floatingips
  json: {floatingips: [{port_id: p1, fixed_ip_address: 127.1.0.1, floating_ip_address: 127.2.0.1}, {port_id: null}]}
- url: os.test/v2.1/servers/detail
  needs: [marker=i1]
  json: {servers: [{id: i2, image: '', flavor: {id: f}, addresses: {lan: [{addr: 127.1.0.1}]}}, {id: i3, addresses: {}}]}
- url: os.test/v2.1/servers/detail
  needs: [all_tenants=true, 'x-auth-token: granted']
  json:
    servers_links: [{rel: next, href: 'https://os.test/v2.1/servers/detail?marker=i1'}]
    servers:
    - {id: i1, name: web, status: ACTIVE, tenant_id: p, user_id: u, flavor: {id: f}, image: {id: debian}, metadata: {a b: c},
       addresses: {lan: [{addr: 127.1.0.1}, {addr: 127.2.0.1}], six: [{addr: '::1'}]}}
- url: os.test/admin/os-hypervisors/detail
  json:
    hypervisors:
    - {id: 1, host_ip: 127.1.0.9, hypervisor_hostname: h, state: up, status: enabled, hypervisor_type: QEMU,
       cpu_info: {}, hypervisor_version: 1, free_disk_gb: 1, local_gb: 1, service: {id: 1}}
