name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/checks.yml

  build:
    strategy:
      matrix:
        # The packages need the glibc of the machine that builds them, so it is an old one.
        include:
          - {arch: amd64, runner: ubuntu-22.04, kinds: deb tarball image chart}
          - {arch: arm64, runner: ubuntu-22.04-arm, kinds: deb tarball image}
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install -y buildah
          rustup toolchain install 1.100 --profile minimal
      - name: Compile
        run: |
          cargo +1.100 build --profile=dist --locked
          target/dist/koios --version | grep -F "koios ${GITHUB_REF_NAME#v} "
      - name: Make the packages
        run: sudo env PATH="$PATH" KOIOS_BIN=target/dist/koios deploy/build ${{ matrix.kinds }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/packages/koios*

  publish:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Attach them to a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum koios* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." koios* SHA256SUMS
