name: Set up
description: Prepares a Linux runner for xtask, which installs everything else
runs:
  using: composite
  steps:
    - name: Free disk space for the build
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Install Rust, and put the runner's conda client on PATH
      shell: bash
      run: |
        rustup toolchain install
        echo "$CONDA/condabin" >> "$GITHUB_PATH"
        echo CARGO_INCREMENTAL=0 >> "$GITHUB_ENV"
