# expect: 4:13 is not the name of a tenant | letters
remote_write:
  - url: http://a/
    tenant: a|b
