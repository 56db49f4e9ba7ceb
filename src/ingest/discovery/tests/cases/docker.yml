# Docker and Docker Swarm, compared with Prometheus.
cases:
- {targets: 4, config: {docker_sd_configs: [{host: 'unix://docker.sock', host_networking_host: here, port: 81}]}}
- {targets: 2, config: {docker_sd_configs: [{host: 'tcp://docker.test:80', filters: [{name: label, values: [a.b=c]}]}]}}
- {targets: 3, config: {dockerswarm_sd_configs: [{host: 'https://docker.test', role: nodes}]}}
- {targets: 2, config: {dockerswarm_sd_configs: [{host: 'http://docker.test', role: services}]}}
- {targets: 3, config: {dockerswarm_sd_configs: [{host: 'http://docker.test', role: tasks}]}}
routes:
- {url: docker.test/_ping, headers: {Api-Version: '1.41'}}
- url: docker.test/networks
  json: [{Id: n1, Name: front, Scope: swarm, Ingress: true, Labels: {a.b: c}}, {Id: n2, Name: host, Scope: local, Internal: true}]
- url: docker.test/containers/json
  needs: ['filters={"label":{"a.b=c":true}}']
  json:
  - &web
    Id: c1
    Names: [/web, /alias]
    Labels: {a.b: c, größe: '1'}
    HostConfig: {NetworkMode: front}
    NetworkSettings: {Networks: {front: {NetworkID: n1, IPAddress: 127.1.0.1}}}
    Ports: [{Type: tcp, PrivatePort: 1, PublicPort: 2, IP: 0.0.0.0}, {Type: tcp, PrivatePort: 3}, {Type: udp, PrivatePort: 4}]
- url: docker.test/containers/json
  json:
  - *web
  - {Id: c2, Names: [/host], HostConfig: {NetworkMode: host}, NetworkSettings: {Networks: {host: {NetworkID: n2}}}}
  - {Id: c3, Names: [/plain], Labels: null, NetworkSettings: {Networks: {a: {NetworkID: gone, IPAddress: 127.1.0.3}}}}
  - {Id: c4, Names: []}
- url: docker.test/nodes
  json:
  - ID: m1
    Spec: {Role: manager, Availability: active, Labels: {a-b: c}}
    Description: {Hostname: one, Platform: {Architecture: x86_64, OS: linux}, Engine: {EngineVersion: 27.0.1}}
    Status: {State: ready, Addr: 127.2.0.1}
    ManagerStatus: {Leader: true, Reachability: reachable, Addr: '127.2.0.1:2377'}
  - {ID: m2, Status: {Addr: 127.2.0.2}, ManagerStatus: {Reachability: unreachable}}
  - {ID: w1, Status: {Addr: 127.2.0.3}}
- url: docker.test/services
  json:
  - ID: s1
    Spec: {Name: web, Labels: {a.b: c}, Mode: {Replicated: {}}, TaskTemplate: {ContainerSpec: {Image: web, Hostname: h}}}
    UpdateStatus: {State: completed}
    Endpoint:
      VirtualIPs: [{NetworkID: n1, Addr: 127.3.0.1/24}]
      Ports: [{Name: http, Protocol: tcp, TargetPort: 1, PublishedPort: 2, PublishMode: ingress}, {Protocol: udp, PublishedPort: 3}]
  - ID: s2
    Spec: {Name: agent, Mode: {Global: {}}, TaskTemplate: {ContainerSpec: {}}}
    Endpoint: {VirtualIPs: [{NetworkID: n1, Addr: 127.3.0.2/24}]}
- url: docker.test/tasks
  json:
  - {ID: t1, ServiceID: s1, NodeID: m1, Slot: 1, DesiredState: running, Spec: {ContainerSpec: {Labels: {c.d: e}}},
     Status: {State: running, ContainerStatus: {ContainerID: c1}}, NetworksAttachments: [{Network: {ID: n1}, Addresses: [127.4.0.1/24]}]}
  - {ID: t2, ServiceID: s2, NodeID: w1, Status: {PortStatus: {Ports: [{Protocol: tcp, PublishedPort: 9, PublishMode: host}]}},
     NetworksAttachments: [{Network: {ID: n1}, Addresses: [127.4.0.2/24]}]}
