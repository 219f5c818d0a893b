# Publishes a signed release for a version tag. See node/docs/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  PYTHONPATH: testnet

jobs:
  build:
    runs-on: ubuntu-24.04
    # Linking on Debian 12 keeps the glibc floor at 2.34.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    strategy:
      matrix:
        include:
          - { architecture: amd64, target: x86_64-unknown-linux-gnu }
          - { architecture: arm64, target: aarch64-unknown-linux-gnu }
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the tag against the version
        run: |
          version=$(cargo pkgid --package starling | sed 's/.*[#@]//')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version."
            exit 1
          fi
      - name: Build
        run: |
          # The build script reads the commit, and the checkout belongs to another user.
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          python3 -m scripts.common.cross ${{ matrix.architecture }} build --locked --profile dist --package starling
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/${{ matrix.target }}/dist/starling
          if-no-files-found: error

  # A separate job keeps the key away from the dependencies' build scripts.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target
      - name: Install tools
        run: apt-get update && apt-get install --yes --no-install-recommends gh minisign
      - name: Package and sign
        env:
          MINISIGN_SECRET_KEY: ${{ secrets.MINISIGN_SECRET_KEY }}
        run: |
          key=$(mktemp)
          trap 'rm -f "$key"' EXIT
          printf '%s\n' "${MINISIGN_SECRET_KEY:?add this secret to the release environment}" >"$key"
          unset MINISIGN_SECRET_KEY
          chmod +x target/*/starling
          python3 -m scripts.release --key "$key" --amd64 target/amd64/starling --arm64 target/arm64/starling
      - name: Test the installation
        run: sh target/publish/install.sh target/publish
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --generate-notes --prerelease=${{ contains(github.ref_name, '-') }} target/publish/*
