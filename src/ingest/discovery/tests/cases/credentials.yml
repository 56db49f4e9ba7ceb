# Each way to log in. The lists are empty, but only the right credentials get them.
cases:
- &aws {config: {lightsail_sd_configs: [{}]}, labels: []}
- {<<: *aws, env: {AWS_REGION: env, AWS_ACCESS_KEY_ID: e, AWS_SECRET_ACCESS_KEY: e-secret, AWS_SESSION_TOKEN: s}}
- {<<: *aws, env: {AWS_REGION: role, AWS_ROLE_ARN: reader, AWS_WEB_IDENTITY_TOKEN_FILE: token}}
- {<<: *aws, env: {AWS_REGION: pod, AWS_CONTAINER_CREDENTIALS_FULL_URI: 'http://127.0.0.1/pod', AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE: token}}
- {<<: *aws, env: {AWS_PROFILE: chained}}
- {config: {lightsail_sd_configs: [{region: role, profile: base, role_arn: reader, external_id: x}]}, labels: []}
- {config: {lightsail_sd_configs: [{region: r, profile: cycle}]}, error: profile "cycle"}
- {config: {lightsail_sd_configs: [{region: r, profile: typo}]}, error: profile "typo" does not exist}
- {config: {lightsail_sd_configs: [{region: r}]}, env: {AWS_EC2_METADATA_DISABLED: 'true'}, error: no AWS credentials}
- {<<: *aws, env: {AWS_REGION: env, AWS_ACCESS_KEY_ID: e, AWS_SECRET_ACCESS_KEY: hunter2, AWS_SESSION_TOKEN: s}, labels: null, error: '400'}
- {config: {gce_sd_configs: [{project: host, zone: z}]}, labels: []}
- {config: {gce_sd_configs: [{project: file, zone: z}]}, env: {GOOGLE_APPLICATION_CREDENTIALS: user.json}, labels: []}
- {config: {gce_sd_configs: [{project: file, zone: z}]}, env: {GOOGLE_APPLICATION_CREDENTIALS: federated.json}, labels: []}
- {config: {azure_sd_configs: [{subscription_id: s, authentication_method: ManagedIdentity, client_id: host}]}, labels: []}
- config: {azure_sd_configs: [{subscription_id: s, authentication_method: WorkloadIdentity}]}
  env: {AZURE_TENANT_ID: t, AZURE_CLIENT_ID: c, AZURE_FEDERATED_TOKEN_FILE: token}
  labels: []
- &sdk
  config: {azure_sd_configs: [{subscription_id: s, authentication_method: SDK}]}
  env: {AZURE_TENANT_ID: t, AZURE_CLIENT_ID: c, AZURE_CLIENT_SECRET: x}
  labels: []
- {<<: *sdk, env: {IDENTITY_ENDPOINT: 'http://127.0.0.1/app', IDENTITY_HEADER: h}}
files:
  token: "proof\n"
  .aws/credentials: "\uFEFF[base]\r\naws_access_key_id = b # old\r\nAWS_SECRET_ACCESS_KEY=b-secret\r\n"
  .aws/config: |
    [profile chained]
    region = role
    role_arn = reader
    external_id = x
    source_profile = base
    [profile cycle]
    role_arn = reader
    source_profile = cycle
  user.json: {type: authorized_user, client_id: c, client_secret: s, refresh_token: r}
  federated.json: {type: external_account, audience: a, token_url: 'http://google.test/sts', credential_source: {file: token},
    service_account_impersonation_url: 'http://google.test/impersonate'}
routes:
- {url: 127.0.0.1/latest/api/token, needs: [PUT, ttl-seconds], text: v2}
- {url: 127.0.0.1/latest/dynamic/instance-identity/document, needs: ['token: v2'], json: {region: host}}
- {url: 127.0.0.1/latest/meta-data/iam/security-credentials, needs: ['token: v2'], text: own}
- {url: 127.0.0.1/latest/meta-data/iam/security-credentials/own, json: {AccessKeyId: h, SecretAccessKey: h-secret, Token: s}}
- {url: 127.0.0.1/pod, needs: ['authorization: proof'], json: {AccessKeyId: p, SecretAccessKey: p-secret, Token: s}}
- url: sts.role.amazonaws.com
  needs: [RoleArn=reader, WebIdentityToken=proof]
  text: |
    <AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
      <AccessKeyId>r</AccessKeyId><SecretAccessKey>r-secret</SecretAccessKey><SessionToken>s</SessionToken>
    </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>
- url: sts.role.amazonaws.com
  needs: [RoleArn=reader, ExternalId=x, Credential=b/, /sts/]
  text: |
    <AssumeRoleResponse><AssumeRoleResult><Credentials>
      <AccessKeyId>r</AccessKeyId><SecretAccessKey>r-secret</SecretAccessKey><SessionToken>s</SessionToken>
    </Credentials></AssumeRoleResult></AssumeRoleResponse>
- {url: lightsail.host.amazonaws.com, needs: [Credential=h/, 'security-token: s'], json: {instances: []}}
- {url: lightsail.env.amazonaws.com, needs: [Credential=e/, 'security-token: s'], json: {instances: []}}
- {url: lightsail.pod.amazonaws.com, needs: [Credential=p/, 'security-token: s'], json: {instances: []}}
- {url: lightsail.role.amazonaws.com, needs: [Credential=r/, 'security-token: s'], json: {instances: []}}

- {url: 127.0.0.1/computeMetadata/v1/instance/service-accounts/default/token, needs: ['flavor: Google'], json: {access_token: host}}
- {url: oauth2.googleapis.com/token, needs: [refresh_token=r, client_secret=s], json: &token {access_token: granted}}
- {url: google.test/sts, needs: [subject_token=proof, audience=a], json: {access_token: federated}}
- {url: google.test/impersonate, needs: [Bearer federated], json: {accessToken: granted}}
- {url: compute.googleapis.com/compute/v1/projects/host/zones/z/instances, needs: [Bearer host], json: {kind: 'compute#instanceList'}}
- {url: compute.googleapis.com/compute/v1/projects/file/zones/z/instances, needs: [Bearer granted], json: {kind: 'compute#instanceList'}}

- {url: 127.0.0.1/metadata/identity/oauth2/token, needs: ['metadata: true', client_id=host], json: *token}
- {url: 127.0.0.1/app, needs: ['x-identity-header: h'], json: *token}
- {url: login.microsoftonline.com/t/oauth2/v2.0/token, needs: [client_id=c, client_assertion=proof], json: *token}
- {url: login.microsoftonline.com/t/oauth2/v2.0/token, needs: [client_id=c, client_secret=x], json: *token}
- {url: management.azure.com/subscriptions/s/providers/Microsoft.Compute/virtualMachines, needs: [Bearer granted], json: {value: []}}
- {url: management.azure.com/subscriptions/s/providers/Microsoft.Compute/virtualMachineScaleSets, json: {value: []}}
