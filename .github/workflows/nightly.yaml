name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    # The runner has Rust, Go and Docker, so the end-to-end tests run on kind.
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `make test-upgrade` builds an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/make
        with:
          targets: ci-full model
      - uses: ./.github/actions/make
        if: ${{ !cancelled() }}
        with:
          targets: advisories
