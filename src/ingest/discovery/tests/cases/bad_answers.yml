# Servers that fail. An error keeps the last targets, where an empty or partial list would remove them.
cases:
- {config: {eureka_sd_configs: [{server: 'http://u:hunter2@bad.test/login'}]}, error: not an XML document}
- {config: {eureka_sd_configs: [{server: 'http://bad.test/cut'}]}, error: not an XML document}
- {config: {eureka_sd_configs: [{server: 'http://bad.test/deep'}]}, error: not an XML document}
- {config: {eureka_sd_configs: [{server: 'http://bad.test/huge'}]}, error: limit}
- {config: {nomad_sd_configs: [{server: 'http://bad.test'}]}, error: not a JSON list}
- {config: {nomad_sd_configs: [{server: 'http://u:hunter2@bad.test:port'}]}, error: not a URL}
- {config: {consul_sd_configs: [{server: bad.test, token: hunter2}]}, error: 403 Forbidden (Denied); check the credentials}
- {config: {consul_sd_configs: [{server: bad.test, token: "hunter2\nx"}]}, error: line break}
- {config: {vultr_sd_configs: [{}]}, error: does not end}
- {config: {linode_sd_configs: [{region: eu}]}, error: '500'}
- {config: {docker_sd_configs: [{host: 'unix://absent.sock'}]}, error: absent.sock}
- {config: {uyuni_sd_configs: [{server: 'http://bad.test', username: u, password: hunter2}]}, error: auth.login failed with code 2950}
- {config: {nerve_sd_configs: [{servers: ['127.0.0.1:80'], paths: [/a], timeout: 200ms}]}, error: ZooKeeper 127.0.0.1:80}
- {config: {marathon_sd_configs: [{servers: ['http://bad.test'], auth_token_file: absent}]}, error: unable to read auth_token file}
- {config: {marathon_sd_configs: [{servers: ['http://127.0.0.1:1', 'http://bad.test']}]}, labels: []}
routes:
- {url: bad.test/login/apps, text: <html>Please log in</html>}
- {url: bad.test/cut/apps, text: <applications><application/>}
- {url: bad.test/deep/apps, text: <applications>, repeat: 100000}
- {url: bad.test/huge/apps, text: ' ', repeat: 70000000}
- {url: bad.test/v1/services, json: {}}
- {url: bad.test/v1/catalog/services, status: 403, json: {error: {code: Denied, message: hunter2 is not valid}}}
- {url: api.vultr.com/v2/instances, json: {instances: [], meta: {links: {next: again}}}}
- {url: api.linode.com/v4/linode/instances, needs: [page=2], status: 500}
- {url: api.linode.com/v4/linode/instances, needs: ['x-filter: {"region":"eu"}'], json: {data: [], pages: 2}}
- url: bad.test/rpc/api
  text: <methodResponse><fault><value><struct><member><name>faultCode</name><value>2950</value></member></struct></value></fault></methodResponse>
- {url: bad.test/v2/apps, once: true, status: 429, headers: {Retry-After: 0}}
- {url: bad.test/v2/apps, json: {apps: []}}
