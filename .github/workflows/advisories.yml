name: advisories

on:
  schedule:
    - cron: "23 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - name: Install cargo-deny
        run: cargo install --debug --locked cargo-deny@0.19.0
      - name: Check the locked dependencies
        run: cargo deny --workspace --locked check --config .ci/deny.toml advisories
