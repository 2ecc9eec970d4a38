name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  release:
    # The runner has Rust, Go and Docker, so the end-to-end tests run on kind.
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # `make test-upgrade` builds an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/make
        with:
          targets: check-tag TAG=${{ github.ref_name }} advisories ci-full model package images
      - uses: actions/upload-artifact@v4
        with:
          name: milena-${{ github.ref_name }}
          path: |
            dist/
            ~/.cache/milena/images/*.tar
