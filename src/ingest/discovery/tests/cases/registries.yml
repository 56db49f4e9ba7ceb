# Eureka, Marathon, PuppetDB and Uyuni, compared with Prometheus.
cases:
- {targets: 2, config: {eureka_sd_configs: [{server: 'http://u:p@eureka.test/eureka'}]}}
- {targets: 6, config: {marathon_sd_configs: [{servers: ['http://marathon.test'], auth_token_file: token}]}}
- config: {puppetdb_sd_configs: [{url: 'https://puppet.test/', query: 'resources {}', include_parameters: true}]}
  targets: 1
  changed: {__meta_puppetdb_parameter_port: '9100'}
- {targets: 1, config: {puppetdb_sd_configs: [{url: 'https://puppet.test', query: 'resources {}', port: 1}]}}
- {targets: 2, config: {uyuni_sd_configs: [{server: 'https://uyuni.test', username: u, password: a<b, separator: ;}]}}
files: {token: "t\r\n"}
routes:
- url: eureka.test/eureka/apps
  needs: [Basic dTpw]
  text: |
    <applications>
      <application>
        <name>SHOP</name>
        <instance>
          <instanceId>shop:1</instanceId> <hostName>a.test</hostName> <ipAddr>127.1.0.1</ipAddr> <status>UP</status>
          <port enabled="true">8080</port> <securePort enabled="false">443</securePort> <countryId>1</countryId>
          <homePageUrl>/?a&amp;b&#233;</homePageUrl> <statusPageUrl><![CDATA[/<info>]]></statusPageUrl>
          <healthCheckUrl>/health</healthCheckUrl> <vipAddress>v</vipAddress> <secureVipAddress>s</secureVipAddress>
          <dataCenterInfo class="a.B"><name>Amazon</name><metadata><ami-id>ami</ami-id></metadata></dataCenterInfo>
          <metadata><management.port>8081</management.port></metadata>
        </instance>
        <instance><hostName>b.test</hostName><port>81</port><metadata class="java.util.Collections$EmptyMap"/></instance>
      </application>
      <application><name>EMPTY</name></application>
    </applications>
- url: marathon.test/v2/apps
  needs: [embed=apps.tasks, 'authorization: token=t']
  json:
    apps:
    - id: /bridge
      labels: {a.b: c}
      container: {docker: {image: web}, portMappings: [{hostPort: 0, containerPort: 1, labels: {d-e: f}}, {hostPort: 2}]}
      tasks: [{id: t1, host: a.test, ports: [31000, 2]}]
    - id: /own
      networks: [{mode: container}]
      container: {docker: {portMappings: [{containerPort: 3}]}}
      tasks: &tasks [{id: t2, host: a.test, ports: [31001], ipAddresses: [{ipAddress: 127.1.0.1}]}]
    - {id: /fixed, requirePorts: true, portDefinitions: [{port: 4, labels: {g: h}}], tasks: *tasks}
    - {id: /dynamic, portDefinitions: [{port: 5}], tasks: *tasks}
    - {id: /undeclared, tasks: *tasks}
- url: puppet.test/pdb/query/v4
  needs: [POST, '{"query": "resources {}"}']
  json:
  - {certname: a.test, resource: r, type: Package, title: t, exported: true, file: /a.pp, environment: production, tags: [a, b],
     parameters: {ensure: present, port: 9100, enable: true, names: [a, b], none: null, labels: {a-b: {c: d}}}}
- {url: uyuni.test/rpc/api, needs: [auth.login, '<string>a&lt;b</string>'], xmlrpc: session}
- url: uyuni.test/rpc/api
  needs: [system.listSystemGroupsForSystemsWithEntitlement, session, monitoring_entitled]
  xmlrpc: [{id: 1, system_groups: [{id: 5, name: a}, {id: 6, name: b}]}, {id: 2, system_groups: []}]
- url: uyuni.test/rpc/api
  needs: [system.monitoring.listEndpoints, <int>2</int>]
  xmlrpc:
  - {system_id: 1, endpoint_name: e, port: 9100, path: /proxy, module: node, exporter_name: x, tls_enabled: true}
  - {system_id: 2, port: 9101, path: '', tls_enabled: false}
- url: uyuni.test/rpc/api
  needs: [system.getNetworkForSystems]
  xmlrpc: [{system_id: 1, hostname: a, primary_fqdn: a.test}, {system_id: 2, hostname: b}]
