name: make
description: Runs make targets as root, which the tests with loop devices and network namespaces need.

inputs:
  targets:
    description: The targets, separated by spaces.
    required: true

runs:
  using: composite
  steps:
    # It installs the S3 server, and tools that would otherwise be compiled.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - shell: bash
      env:
        TARGETS: ${{ inputs.targets }}
      run: |
        rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
        read -ra targets <<< "$TARGETS"
        sudo --preserve-env env "PATH=$PATH" RUSTUP_TOOLCHAIN=1.95 make "${targets[@]}"
