name: push

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  push:
    # The runner has Rust, Go and Docker, so the end-to-end tests run on kind.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/milena/target
            ~/.cache/milena/tools
            ~/.cache/milena/kafka
          key: ${{ runner.os }}-${{ hashFiles('**/Cargo.lock', '**/Cargo.toml', '**/pom.xml', 'hack/tool.sh') }}
          restore-keys: ${{ runner.os }}-
      - uses: ./.github/actions/make
        with:
          targets: ci
