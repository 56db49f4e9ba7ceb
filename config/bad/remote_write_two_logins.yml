# expect: 5:5 `azuread` and `basic_auth` cannot be used together | keep one
remote_write:
  - url: http://a/
    azuread: {sdk: {}}
    basic_auth: {username: a}
