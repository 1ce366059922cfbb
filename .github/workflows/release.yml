name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # A system newer than Debian 12 would raise the glibc version that the binary needs.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: |
          version="$(cargo pkgid --locked aegis-updates | sed 's/.*[#@]//')"
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version" >&2
            exit 1
          fi
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: package
          if-no-files-found: error
          path: |
            target/dist/*.deb
            target/dist/*.tar.gz
            target/dist/SHA256SUMS

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: package
      - name: Attach the package to the release
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          if gh release view "$GITHUB_REF_NAME" > /dev/null 2>&1; then
            gh release upload --clobber "$GITHUB_REF_NAME" ./*
          else
            gh release create --verify-tag --generate-notes "$GITHUB_REF_NAME" ./*
          fi
