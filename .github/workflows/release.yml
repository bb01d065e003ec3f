# See docs/RELEASING.md, and docs/STATUS.md for what has run.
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
      - run: cargo xtask check
      - run: cargo xtask test
  dist:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      # The runner's own glibc is newer than the baseline.
      - name: Build on Debian 12
        run: |
          cat > "$RUNNER_TEMP/dist.sh" <<'END'
          export PATH="$PATH:$CONDA/condabin"
          git config --global --add safe.directory /src
          apt-get update
          apt-get upgrade --yes
          rustup toolchain install
          cargo xtask dist --pgo
          HANSE_BIN=target/dist/hanse cargo xtask docs
          tar -C target/docs -czf target/dist/hanse-docs.tar.gz site
          END
          docker run --rm --env CI --env CONDA --env CARGO_INCREMENTAL --workdir /src \
            --volume "$PWD:/src" --volume "$CONDA:$CONDA" --volume "$RUNNER_TEMP/dist.sh:/dist.sh" \
            rust:1.95-bookworm sh -e /dist.sh
      - uses: actions/upload-artifact@v4
        with: {name: licenses, path: target/dist/THIRD-PARTY-LICENSES.txt, if-no-files-found: error}
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: target/dist, if-no-files-found: error}
  client:
    needs: dist
    strategy:
      matrix:
        include:
          - {runner: macos-15, platform: darwin-arm64, program: hanse}
          - {runner: windows-2025, platform: windows-amd64, program: hanse.exe}
    runs-on: ${{ matrix.runner }}
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
      CARGO_PROFILE_RELEASE_STRIP: symbols
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install
      - run: cargo build --locked --release --package hanse --no-default-features
      - run: target/release/${{ matrix.program }} --version
      - uses: actions/download-artifact@v5
        with: {name: licenses}
      - run: >
          tar -czf hanse-client-${{ matrix.platform }}.tar.gz LICENSE THIRD-PARTY-LICENSES.txt
          -C target/release ${{ matrix.program }}
      - uses: actions/upload-artifact@v4
        with: {name: "dist-${{ matrix.platform }}", path: "hanse-client-*.tar.gz", if-no-files-found: error}
  draft:
    needs: [test, dist, client]
    runs-on: ubuntu-24.04
    # It holds the signing key, which the jobs that run third-party build scripts must not get.
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {pattern: "dist*", path: dist, merge-multiple: true}
      - run: sha256sum hanse-client-{darwin,windows}-*.tar.gz hanse-docs.tar.gz >> SHA256SUMS
        working-directory: dist
      - name: Install cosign
        run: |
          "$CONDA/condabin/conda" create --yes --override-channels --channel=conda-forge \
            --prefix "$RUNNER_TEMP/cosign" cosign=3.0.4
          echo "$RUNNER_TEMP/cosign/bin" >> "$GITHUB_PATH"
      - name: Sign the checksums
        working-directory: dist
        env:
          COSIGN_PRIVATE_KEY: ${{ secrets.COSIGN_PRIVATE_KEY }}
          COSIGN_PASSWORD: ${{ secrets.COSIGN_PASSWORD }}
        run: |
          cosign sign-blob --yes --key env://COSIGN_PRIVATE_KEY --use-signing-config=false --tlog-upload=false \
            --bundle SHA256SUMS.sigstore.json SHA256SUMS
      - name: Verify every file with the published key
        working-directory: dist
        run: |
          cosign verify-blob --key ../deploy/cosign.pub --insecure-ignore-tlog \
            --bundle SHA256SUMS.sigstore.json SHA256SUMS
          sha256sum -- * | grep -v '  SHA256SUMS' | sort | diff - <(sort SHA256SUMS)
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / {keep = $2 == version; next} keep' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
