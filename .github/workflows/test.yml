# See docs/RELEASING.md, and docs/STATUS.md for what has run.
name: Test
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: ./.github/actions/setup
      - uses: actions/cache@v4
        with:
          path: ~/.cache/hanse
          key: tools-${{ hashFiles('deploy/kube-tools/**', 'Cargo.lock') }}
      - run: cargo xtask check
      - run: cargo xtask test
        if: ${{ !cancelled() }}
      - run: cargo xtask docs
