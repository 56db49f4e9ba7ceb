remote_write:
  - url: http://a/
    azuread: {}
  - url: http://b/
    azuread:
      cloud: AzureChina
      scope: api://monitor/.default
      workload_identity: {client_id: a, tenant_id: b, token_file_path: token}
  - url: http://c/
    tenant: shop
    google_iam: {credentials_file: google.json}
