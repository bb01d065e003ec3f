# See docs/RELEASING.md, and docs/STATUS.md for what has run.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run: {shell: bash}
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      tasks: ${{ steps.list.outputs.tasks }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install
      - id: list
        run: |
          printf '%s\n' advisories sim > tasks
          cargo xtask e2e --help | grep -oP '^ +- \K[a-z0-9-]+(?=:)' | sed 's/^/e2e /' >> tasks
          cargo xtask chaos --list | awk '{print "chaos", $1}' >> tasks
          echo "tasks=$(jq -Rnc '[inputs]' tasks)" >> "$GITHUB_OUTPUT"
  run:
    name: ${{ matrix.task }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        task: ${{ fromJSON(needs.list.outputs.tasks) }}
    steps:
      - uses: actions/checkout@v5
        # `e2e upgrade` builds an earlier commit.
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: ./.github/actions/setup
      # Network namespaces need root.
      - run: sudo --preserve-env env PATH="$PATH" cargo xtask ${{ matrix.task }}
