name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # These are arguments of .ci/run. .ci/test_run.py checks that the three jobs of the merge tier have all its stages.
        arguments: >-
          ${{ fromJSON(
            (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag')
            && '["full"]'
            || '["merge python", "merge go", "merge lint arm64 newest_python oldest_torch distribution race readme"]'
          ) }}
    env:
      TEST_TOOLS: /var/cache/ringrun-ci
    # .ci/run installs Debian 12's packages as root, and its tests make network namespaces.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --shm-size 2g
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - name: Make room for torch on the runner's disk
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the linters and the test of the released manual read the history
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
        if: matrix.arguments != 'full' # the full tier also proves that everything can still be installed
        with:
          path: ${{ env.TEST_TOOLS }}
          key: tools-${{ hashFiles('.python-version', '.ci/install.sh', '.ci/requirements.txt') }}
      - name: Find Go's caches
        id: go
        run: |
          {
            echo "builds=$(go env GOCACHE)"
            echo "modules=$(go env GOMODCACHE)"
            echo "day=$(date -u +%F)"
          } >>"$GITHUB_OUTPUT"
      # A saved cache never changes, and Go deletes the entries that it has not used for five days. So each day saves a new one.
      - uses: actions/cache@v4
        if: matrix.arguments != 'full'
        with:
          path: |
            ${{ steps.go.outputs.builds }}
            ${{ steps.go.outputs.modules }}
            ~/.cache/staticcheck
          key: go-${{ strategy.job-index }}-${{ hashFiles('**/go.sum') }}-${{ steps.go.outputs.day }}
          restore-keys: go-${{ strategy.job-index }}-
      - run: .ci/run ${{ matrix.arguments }}
      - uses: actions/upload-artifact@v4
        if: failure() && matrix.arguments == 'full'
        with:
          name: records
          path: ${{ env.TEST_TOOLS }}/records
          retention-days: 14

  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Go derives the module's version from the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - run: .ci/release dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist
          retention-days: 7

  draft:
    if: github.ref_type == 'tag'
    needs: [test, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --generate-notes dist/*
        env:
          GH_TOKEN: ${{ github.token }}
