# Checked with actionlint, but never run. See docs/RELEASING.md.
name: Release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
defaults:
  run: {shell: bash}
jobs:
  test:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - name: Compare the tag with the manifest and the changelog
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -F "## ${GITHUB_REF_NAME#v} - " CHANGELOG.md
      - run: cargo xtask advisories
      - run: cargo xtask test
  dist:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: cargo xtask dist
      - run: HANSE_BIN=target/dist/hanse cargo xtask docs
      - run: tar -C target/docs -czf target/dist/hanse-docs.tar.gz site
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: target/dist, if-no-files-found: error}
  client:
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, platform: linux-amd64, program: hanse}
          - {runner: macos-15, platform: darwin-arm64, program: hanse}
          - {runner: windows-2025, platform: windows-amd64, program: hanse.exe}
    runs-on: ${{ matrix.runner }}
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install
      - run: cargo build --locked --release --package hanse --no-default-features
      - run: target/release/${{ matrix.program }} --version
      - run: tar -czf hanse-client-${{ matrix.platform }}.tar.gz LICENSE -C target/release ${{ matrix.program }}
      - uses: actions/upload-artifact@v4
        with: {name: "${{ matrix.platform }}", path: "hanse-client-*.tar.gz", if-no-files-found: error}
  draft:
    needs: [test, dist, client]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {path: dist, merge-multiple: true}
      - run: sha256sum hanse-client-*.tar.gz hanse-docs.tar.gz >> SHA256SUMS
        working-directory: dist
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / {keep = $2 == version; next} keep' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
