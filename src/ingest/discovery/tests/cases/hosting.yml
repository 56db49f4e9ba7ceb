# Hosting providers, compared with Prometheus.
cases:
- {targets: 1, config: {digitalocean_sd_configs: [{authorization: {credentials_file: token}}]}}
- config: {hetzner_sd_configs: [{role: hcloud, bearer_token: t}]}
  targets: 2
  changed: {__meta_hetzner_datacenter: null, __meta_hetzner_hcloud_location: fsn1, __meta_hetzner_hcloud_location_network_zone: eu}
- config: {hetzner_sd_configs: [{role: robot, basic_auth: {username: u, password: p}}]}
  targets: 1
  changed: {__meta_hetzner_robot_datacenter: fsn1-dc1}
- {targets: 1, config: {ionos_sd_configs: [{datacenter_id: d, authorization: {credentials: t}}]}}
- config: {ovhcloud_sd_configs: [&ovh {service: vps, application_key: k, application_secret: k-secret, consumer_key: c}]}
  targets: 1
- config: {ovhcloud_sd_configs: [{<<: *ovh, service: dedicated_server, endpoint: kimsufi-ca}]}
  targets: 1
  changed: {__meta_ovhcloud_dedicated_server_no_intervention: 'false'}
- config:
    scaleway_sd_configs:
    - &scaleway {role: instance, project_id: &id 11111111-1111-1111-1111-111111111111, access_key: SCW00000000000000000,
       secret_key: *id, name_filter: web, tags_filter: [a, b]}
  targets: 1
  changed: {__meta_scaleway_instance_public_ipv4_addresses: ',127.2.0.1,', __meta_scaleway_instance_public_ipv6_addresses: ',::1,'}
- {targets: 1, config: {scaleway_sd_configs: [{<<: *scaleway, role: baremetal, zone: fr-par-2}]}}
- {targets: 1, config: {triton_sd_configs: [{account: a, endpoint: triton.test, port: 443, dns_suffix: test, groups: [a, b]}]}}
- config: {triton_sd_configs: [{account: a, endpoint: triton.test, port: 443, dns_suffix: test, role: cn, tls_config: {ca_file: ca.pem}}]}
  targets: 1
- {targets: 1, config: {vultr_sd_configs: [{authorization: {credentials: t}}]}}
files: {token: "t\r\n"}
routes:
- url: api.digitalocean.com/v2/droplets
  needs: ['?page=2', Bearer t]
  json:
    droplets:
    - {id: 12345678, name: web, image: {slug: debian, name: Debian}, region: {slug: fra1}, size_slug: s, status: active, vpc_uuid: v,
       features: [ipv6], tags: [a, b], networks: {v6: [{type: public, ip_address: '::1'}],
       v4: [{type: private, ip_address: 127.1.0.1}, {type: public, ip_address: 127.2.0.1}]}}
- url: api.digitalocean.com/v2/droplets
  json: {droplets: [{id: 1, networks: {v4: []}}], links: {pages: {next: &next 'https://api.digitalocean.com/v2/droplets?page=2', last: *next}}}

- url: api.hetzner.cloud/v1/servers
  needs: [page=2, Bearer t]
  json:
    meta: {pagination: {page: 2, next_page: null}}
    servers:
    - {id: 1, name: web, status: running, public_net: {ipv4: {ip: 127.2.0.1}, ipv6: {ip: '2001:db8::/64'}}, labels: {a.b: c, d: ''},
       private_net: [{network: 7, ip: 127.1.0.1}], datacenter: {name: dc, location: {name: fsn1, network_zone: eu}},
       server_type: {name: cx, cores: 2, cpu_type: shared, memory: 4.0, disk: 40},
       image: {name: debian-12, description: Debian, os_flavor: debian, os_version: '12'}}
    - {id: 2, name: private, public_net: {ipv4: null, ipv6: null}, datacenter: {name: dc, location: {name: fsn1, network_zone: eu}},
       server_type: {name: cx, cores: 2, cpu_type: shared, memory: 4.0, disk: 40}}
- {url: api.hetzner.cloud/v1/servers, json: {servers: [], meta: {pagination: {page: 1, next_page: 2}}}}
- {url: api.hetzner.cloud/v1/networks, json: {networks: [{id: 7, name: my-net}]}}
- url: robot-ws.your-server.de/server
  needs: [Basic dTpw]
  json:
  - server: {server_ip: 127.2.0.1, server_number: 3, server_name: web, dc: FSN1-DC1, status: ready, product: AX, cancelled: false,
      subnet: [{ip: 127.3.0.0, mask: '29'}, {ip: '2001:db8::', mask: '64'}]}

- url: api.ionos.com/cloudapi/v6/datacenters/d/servers
  needs: [depth=3, Bearer t]
  json:
    id: d/servers
    items:
    - {id: unconnected}
    - id: s
      metadata: {state: AVAILABLE}
      properties: {name: web, availabilityZone: AUTO, cpuFamily: AMD, vmState: RUNNING, type: CUBE, bootCdrom: {id: c}, bootVolume: {id: v}}
      entities:
        volumes: {items: [{properties: {image: i}}]}
        nics: {items: [{properties: {name: a-b, ips: [127.1.0.1, 127.1.0.2]}}, {properties: {ips: [127.1.0.3]}}, {properties: {ips: [127.1.0.4]}}]}

- {url: eu.api.ovh.com/1.0/auth/time, json: 1500000000}
- {url: eu.api.ovh.com/1.0/vps, needs: [x-ovh-signature, 'x-ovh-timestamp: 1'], json: [v, expired]}
- {url: eu.api.ovh.com/1.0/vps/expired, status: 460}
- {url: eu.api.ovh.com/1.0/vps/expired/ips, status: 460}
- {url: eu.api.ovh.com/1.0/vps/v/ips, json: [127.2.0.1, '::1']}
- url: eu.api.ovh.com/1.0/vps/v
  json: {name: v, displayName: web, cluster: c, zone: z, state: running, netbootMode: local, memoryLimit: 2048, offerType: ssd, vcore: 1,
    keymap: null, monitoringIpBlocks: [127.3.0.0/24],
    model: {name: m, offer: o, datacenter: [gra, sbg], vcore: 2, version: 2019v1, disk: 40, memory: 1024, maximumAdditionnalIp: 16}}
- {url: ca.api.kimsufi.com/1.0/auth/time, json: 1500000000}
- {url: ca.api.kimsufi.com/1.0/dedicated/server, json: [d]}
- {url: ca.api.kimsufi.com/1.0/dedicated/server/d/ips, json: [127.2.0.1/32, '2001:db8::/64']}
- url: ca.api.kimsufi.com/1.0/dedicated/server/d
  json: {name: d, state: ok, commercialRange: a, linkSpeed: null, rack: r, noIntervention: false, os: debian, supportLevel: pro,
    serverId: 5, reverse: d.test, datacenter: bhs}

- {url: api.scaleway.com/instance/v1/zones/fr-par-1/servers, needs: [page=2], json: {servers: []}}
- url: api.scaleway.com/instance/v1/zones/fr-par-1/servers
  needs: [name=web, 'tags=a,b', 'x-auth-token: 11111111']
  headers: {X-Total-Count: 2}
  json:
    servers:
    - {id: s, name: web, hostname: h, boot_type: local, organization: o, project: p, state: running, commercial_type: DEV, zone: fr-par-1,
       image: {id: i, name: Debian, arch: arm}, location: {cluster_id: '1', hypervisor_id: '2', node_id: '3'}, tags: [a, b],
       security_group: {id: g, name: open}, private_ip: 127.1.0.1, public_ip: {address: 127.2.0.1}, ipv6: {address: '::1'},
       public_ips: [{address: 127.2.0.1, family: inet}, {address: '::1', family: inet6}]}
    - {id: stopped, zone: fr-par-1}
- {url: api.scaleway.com/baremetal/v1/zones/fr-par-2/servers, needs: [page=2], json: {servers: []}}
- {url: api.scaleway.com/baremetal/v1/zones/fr-par-2/offers, needs: [page=2], json: {offers: []}}
- {url: api.scaleway.com/baremetal/v1/zones/fr-par-2/os, needs: [page=2], json: {os: []}}
- url: api.scaleway.com/baremetal/v1/zones/fr-par-2/servers
  needs: [tags=a&tags=b]
  json:
    total_count: 1
    servers:
    - {id: b, name: web, project_id: p, status: ready, zone: fr-par-2, tags: [a], offer_id: o, install: {os_id: d},
       ips: [{version: IPv6, address: '::1'}, {version: IPv4, address: 127.2.0.1}, {version: IPv4, address: 127.2.0.2}]}
- {url: api.scaleway.com/baremetal/v1/zones/fr-par-2/offers, json: {total_count: 1, offers: [{id: o, name: EM}]}}
- {url: api.scaleway.com/baremetal/v1/zones/fr-par-2/os, json: {total_count: 1, os: [{id: d, name: Debian, version: '12'}]}}

- url: triton.test/v1/discover
  needs: ['groups=a,b']
  json: {containers: [{groups: [a], server_uuid: s, vm_alias: web, vm_brand: lx, vm_image_uuid: i, vm_uuid: v}]}
- {url: triton.test/v1/gz/discover, json: {cns: [{server_uuid: s, server_hostname: h}]}}

- url: api.vultr.com/v2/instances
  needs: [cursor=c, Bearer t]
  json:
    meta: {links: {next: ''}}
    instances:
    - {id: i, label: web, os: Debian, os_id: 1, region: fra, plan: p, main_ip: 127.2.0.1, internal_ip: 127.1.0.1, v6_main_ip: '::1',
       features: [ipv6], tags: [a, b], hostname: h, server_status: ok, vcpu_count: 2, ram: 1024, disk: 25, allowed_bandwidth: 1000}
- {url: api.vultr.com/v2/instances, json: {instances: [], meta: {links: {next: c}}}}
