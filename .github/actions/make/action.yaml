name: make
description: Runs make targets as root, which the tests with loop devices and network namespaces need.

inputs:
  targets:
    description: The targets, separated by spaces.
    required: true

runs:
  using: composite
  steps:
    - uses: actions/cache@v4
      with:
        path: ${{ runner.temp }}/cache
        key: ${{ runner.os }}-${{ inputs.targets }}-${{ hashFiles('**/Cargo.lock', '**/Cargo.toml', '**/pom.xml') }}
        restore-keys: ${{ runner.os }}-${{ inputs.targets }}-
    - shell: bash
      env:
        TARGETS: ${{ inputs.targets }}
        XDG_CACHE_HOME: ${{ runner.temp }}/cache
      run: |
        rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
        read -ra targets <<< "$TARGETS"
        sudo --preserve-env env "PATH=$PATH" RUSTUP_TOOLCHAIN=1.95 make "${targets[@]}"
        sudo chown -R "$USER" "$XDG_CACHE_HOME"
