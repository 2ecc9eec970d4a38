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
      - uses: ./.github/actions/make
        with:
          targets: ci
