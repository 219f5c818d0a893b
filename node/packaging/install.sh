#!/bin/sh
# Verifies and installs a release of Starling. Only the last line acts, so a truncated copy is harmless.
set -eu

# `cargo testnet release` fills this in.
RELEASE_KEY=''
METADATA_BYTES=65536
LOCK_SECONDS=120

USAGE='usage: install.sh SOURCE [--key KEY|FILE] [--prefix DIR]
       install.sh --file PATH --sha256 HEX [--prefix DIR] [--check]

  SOURCE    A release: a directory or an https:// URL
  --key     The minisign public key, instead of the one in this script
  --prefix  Install the archive into DIR, instead of the Debian package or /usr/local
  --file    Install this .deb, .tar.gz or executable, and check no signature
  --sha256  The hash of that file, from a manifest that you have verified
  --check   Install nothing, and print the checks of starling doctor as JSON'

# CAUSE NEXT_STEP
fail() {
    printf 'error: %s\n  %s\n' "$1" "$2" >&2
    exit 1
}

fail_usage() {
    printf 'error: %s\n%s\n' "$1" "$USAGE" >&2
    exit 2
}

fail_write() {
    fail "cannot write to $parent" "Check that its file system is writable and has free space."
}

warn() { printf 'warning: %s\n' "$1" >&2; }

has() { command -v "$1" >/dev/null 2>&1; }

matches() { printf '%s\n' "$1" | grep -Eqx "$2"; }

parse_arguments() {
    source='' key='' prefix='' file='' sha256='' check=''
    while [ $# -gt 0 ]; do
        case $1 in
            -h | --help) printf '%s\n' "$USAGE" && exit ;;
            --check) check=yes && shift && continue ;;
            --*=*) option=${1%%=*} value=${1#*=} ;;
            -*) option=$1 value=${2:-} && shift ;;
            *) option=SOURCE value=$1 ;;
        esac
        case $option in
            --key) key=$value ;;
            --prefix) prefix=$value ;;
            --file) file=$value ;;
            --sha256) sha256=$(printf %s "$value" | tr A-F a-f) ;;
            SOURCE)
                [ -z "$source" ] || fail_usage "name only one SOURCE"
                source=$value
                ;;
            *) fail_usage "unknown option $option" ;;
        esac
        [ -n "$value" ] || fail_usage "$option needs a value"
        shift
    done
    case $prefix in '' | /*) ;; *) prefix=$PWD/$prefix ;; esac
    if [ -n "$file" ]; then
        [ -z "$source$key" ] || fail_usage "--file takes neither SOURCE nor --key"
        matches "$sha256" '[0-9a-f]{64}' || fail_usage "--file needs --sha256 with 64 hex digits"
        return
    fi
    [ -z "$sha256" ] || fail_usage "--sha256 needs --file"
    case $source in
        '') fail_usage "name the release to install" ;;
        https://*) ;;
        *) [ -d "$source" ] || fail_usage "$source is neither a directory nor an https:// URL" ;;
    esac
    source=${source%/}
}

detect_architecture() {
    case $(uname -sm) in
        'Linux x86_64') architecture=amd64 ;;
        'Linux aarch64') architecture=arm64 ;;
        *) fail "Starling does not run on $(uname -sm)" "Use 64-bit Linux on x86-64 or arm64." ;;
    esac
}

# BusyBox and some RPM hosts have a dpkg that does not manage the system.
uses_dpkg() { dpkg-query --status "libc6:$architecture" >/dev/null 2>&1; }

choose_method() {
    case $file in
        *.deb)
            kind=deb
            [ -z "$prefix" ] || fail_usage "--prefix does not apply to a Debian package"
            uses_dpkg || fail "this host does not use dpkg for $architecture" "Install the archive."
            ;;
        *.tar.gz) kind=archive ;;
        ?*) kind=executable ;;
        *)
            kind=deb
            if [ -n "$prefix" ] || ! uses_dpkg || is_other /usr/local/bin/starling /usr/bin/starling; then
                kind=archive
            fi
            ;;
    esac
    [ -n "$prefix" ] || [ "$(id -u)" = 0 ] ||
        fail "installing needs root" "Run this with sudo, or add --prefix \"\$HOME/.local\"."
    if [ "$kind" = deb ]; then prefix=/usr; else prefix=${prefix:-/usr/local}; fi
    target=${prefix%/}/bin/starling
    [ "$kind" != archive ] || { has tar && has gzip; } ||
        fail "this host lacks tar or gzip" "Install them, or use \`starling node add\` from another machine."
    [ ! -d "$target" ] || fail "$target is a directory" "Move it away."
}

# Whether the first file exists and is not a link to the second.
is_other() { [ -f "$1" ] && [ "$(readlink -f "$1")" != "$(readlink -f "$2")" ]; }

# Unlike /tmp, the target's file system must be able to hold and run the binary.
create_work_directory() {
    parent=$prefix/bin
    until [ -e "$parent" ]; do parent=$(dirname "$parent"); done
    # A killed installer leaves its directory behind.
    for stale in "$parent"/.starling-install.*.*; do
        [ -d "/proc/$(basename "$stale" | cut -d. -f3)" ] || rm -rf "$stale" 2>/dev/null || true
    done
    work=$(mktemp -d "$parent/.starling-install.$$.XXXXXX") || fail_write
    tree=$work/root/usr
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
}

# URL OUTPUT. wget would follow a redirect to plain HTTP, even with --https-only.
wget_https() {
    url=$1
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        reply=$(/usr/bin/env wget --max-redirect=0 --no-hsts -S -t 1 -T 60 -O "$2" "$url" 2>&1) && return
        location=$(printf '%s\n' "$reply" | awk '/^  / && tolower($1) == "location:" { print $2; exit }')
        case $location in
            '') printf '%s\n' "$reply" | grep -v '^ ' | tail -n 2 && return 1 ;;
            https://*) url=$location ;;
            //*) url=https:$location ;;
            /*) url=$(printf '%s\n' "$url" | cut -d/ -f1-3)$location ;;
            *://*) echo "refused a redirect to an address without HTTPS" && return 1 ;;
            *) url=${url%/*}/$location ;;
        esac
    done
    echo "too many redirects"
    return 1
}

# FROM OUTPUT MAX_BYTES
transfer() (
    trap '' XFSZ
    ulimit -f $(($3 / 512 + 1))
    if [ "${1#https://}" = "$1" ]; then
        cat -- "$1" >"$2"
    elif has curl; then
        curl -q -fsSL --globoff --proto =https --proto-redir =https --connect-timeout 60 \
            --speed-limit 1 --speed-time 60 -o "$2" "$1"
    elif /usr/bin/env wget --version >/dev/null 2>&1; then
        wget_https "$1" "$2"
    else
        echo "install curl or GNU wget; BusyBox's wget may not check certificates"
        return 1
    fi
)

# FROM NAME MAX_BYTES. Checks apply to this private copy, which no other user can replace.
fetch() {
    require_space "$parent" $(($3 / 1024))
    cause=$(transfer "$1" "$work/$2" "$3" 2>&1) ||
        fail "cannot fetch $1: $cause" "Check the source, or copy the release to a directory on this host."
}

# DIRECTORY KIB. It includes a margin for metadata.
require_space() {
    free=$(df -Pk "$1" 2>/dev/null | awk 'NR == 2 && $2 > 0 { print $4 }')
    needed=$(($2 + 1024))
    [ "${free:-$needed}" -ge "$needed" ] ||
        fail "not enough disk space in $1: $((needed / 1024)) MiB needed, $((free / 1024)) MiB free" \
            "Free some space and run this again."
}

read_key() {
    key=${key:-$RELEASE_KEY}
    [ -n "$key" ] || fail "this script has no public key" "Use a release's install.sh, or add --key."
    [ ! -r "$key" ] || key=$(grep -v 'untrusted comment:' <"$key" | tr -d ' \t\r\n')
    matches "$key" 'RW[A-Za-z0-9+/]{54}' ||
        fail "--key is neither a minisign public key nor a file with one" "Use the publisher's minisign.pub."
}

signature_line() { sed -n "$1p" manifest.json.minisig | tr -d '\r\n'; }

verify_ed25519() {
    openssl pkeyutl -verify -pubin -keyform DER -inkey key.der -rawin -in "$1" -sigfile "$2"
}

# A key and a signature each begin with an algorithm (2 bytes) and a key ID (8 bytes). Line 2 signs
# the file's BLAKE2b hash. Line 4 signs that signature and the comment of line 3.
verify_with_openssl() (
    cd "$work" &&
        printf %s "$key" | base64 -d >key &&
        { echo MCowBQYDK2VwAyEA | base64 -d && tail -c 32 key; } >key.der &&
        signature_line 2 | base64 -d >signature &&
        [ "$(head -c 10 signature | base64)" = "$({ printf ED && head -c 10 key | tail -c 8; } | base64)" ] &&
        tail -c +11 signature >digest.sig &&
        openssl dgst -blake2b512 -binary manifest.json >digest &&
        verify_ed25519 digest digest.sig &&
        { cat digest.sig && signature_line 3 | sed -n 's/^trusted comment: //p'; } >comment &&
        signature_line 4 | base64 -d >comment.sig &&
        verify_ed25519 comment comment.sig
)

verify_manifest() {
    if has minisign; then
        minisign -Vq -P "$key" -m "$work/manifest.json" 2>/dev/null && return
    elif openssl pkeyutl -help 2>&1 | grep -q rawin && openssl dgst -blake2b512 >/dev/null 2>&1; then
        verify_with_openssl >/dev/null 2>&1 && return
    else
        fail "cannot verify signatures on this host" "Install minisign or OpenSSL 3."
    fi
    fail "the signature of $source/manifest.json is not valid for the key $key" \
        "Download the release again, and check that the key is its publisher's."
}

# JSON NAME
field() { printf '%s\n' "$1" | sed -n "s/.*\"$2\":\"\{0,1\}\([^\",}]*\).*/\1/p"; }

require_glibc() {
    # Without getconf, running the binary is the only check.
    has getconf || return 0
    libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || libc='no glibc'
    echo "${libc#* }.0 $1" | awk '{ split($1, has, "."); split($2, needs, ".")
        exit has[1] * 1000 + has[2] < needs[1] * 1000 + needs[2] }' ||
        fail "this release needs glibc $1, and this host has $libc" \
            "Upgrade the system, or build Starling from source."
}

# Sets file, size and sha256.
read_manifest() {
    read_key
    fetch "$source/manifest.json" manifest.json "$METADATA_BYTES"
    fetch "$source/manifest.json.minisig" manifest.json.minisig "$METADATA_BYTES"
    verify_manifest
    manifest=$(tr -d ' \r' <"$work/manifest.json")
    [ "$(field "$manifest" format)" = 1 ] ||
        fail "the manifest has an unknown format" "Use the install.sh of that release."
    entry=$(printf '%s\n' "$manifest" | grep "\"kind\":\"$kind\"" | grep -m 1 "\"architecture\":\"$architecture\"") ||
        fail "this release has no $kind for $architecture" "Use a release that includes $architecture."
    name=$(field "$entry" name) size=$(field "$entry" size) sha256=$(field "$entry" sha256)
    matches "$name $size $sha256" '[A-Za-z0-9][A-Za-z0-9._+~-]* [1-9][0-9]{0,11} [0-9a-f]{64}' ||
        fail "the manifest's entry for $architecture is malformed" "Report this to the publisher."
    require_glibc "$(field "$manifest" glibc)"
    file=$source/$name
}

fetch_payload() {
    fetch "$file" payload "$size"
    actual=$(wc -c <"$work/payload")
    [ "$actual" -eq "$size" ] || fail "$file has $actual bytes instead of $size" "Copy or download it again."
    # OpenSSL is several times faster.
    actual=$(openssl dgst -sha256 -r <"$work/payload" 2>/dev/null || sha256sum <"$work/payload")
    [ "${actual%% *}" = "$sha256" ] || fail "$file has the wrong SHA-256 hash" "Copy or download it again."
}

# Creates $tree/bin/starling. The full paths of dpkg's programs avoid BusyBox's applets.
unpack() {
    mkdir -p "$tree/bin" || return
    case $kind in
        deb) /usr/bin/dpkg-deb --extract "$work/payload" "$work/root" ;;
        archive) tar -xzmof "$work/payload" -C "$tree" --strip-components=1 ;;
        executable) chmod 755 "$work/payload" && mv "$work/payload" "$tree/bin/starling" ;;
    esac
}

check_binary() {
    case $(od -An -tx1 -N20 "$tree/bin/starling" | tr -d ' \n') in
        7f454c46*3e00) built=amd64 ;;
        7f454c46*b700) built=arm64 ;;
        *) fail "$file has no executable for $architecture" "Use a file of a Starling release." ;;
    esac
    [ "$built" = "$architecture" ] ||
        fail "$file is for $built, and this host is $architecture" "Use the file for $architecture."
    version=$("$tree/bin/starling" --version 2>&1) ||
        fail "the new binary does not run on this host: $version" \
            "Check that the host has 64-bit glibc and libgcc, and that $parent is not mounted noexec."
    matches "$version" 'starling [0-9].*' || fail "$file is not Starling" "Use a file of a Starling release."
}

# A lost connection must not interrupt dpkg.
run_dpkg() {
    trap '' HUP PIPE
    /usr/bin/dpkg --install "$work/payload" 2>&1
}

install_package() {
    unpacked=$(du -sk "$tree" | cut -f1)
    rm -rf "$tree"
    require_space /usr/bin "$unpacked"
    require_space /var/lib/dpkg $(($(wc -c </var/lib/dpkg/status) / 512))
    waited=0
    until output=$(run_dpkg); do
        # A new machine often runs its automatic updates.
        if ! matches "$output" '.*locked by .*' || [ "$waited" -ge "$LOCK_SECONDS" ]; then
            fail "dpkg failed: $output" "Fix that and run this again, or add --prefix /usr/local."
        fi
        [ "$waited" != 0 ] || warn "waiting up to $LOCK_SECONDS s for another package manager"
        sleep 1
        waited=$((waited + 1))
    done
    printf '%s\n' "$output" | grep -E '^(starling:|dpkg: warning: downgrading)' >&2 || true
}

install_files() {
    [ ! -e "$target" ] || note="A running agent keeps its version until \`starling down && starling up\`."
    { sync "$tree/bin/starling" && mkdir -p "$prefix/bin" && mv -f "$tree/bin/starling" "$target"; } ||
        fail_write
    sync "$prefix/bin" || warn "cannot flush $prefix/bin to disk"
    rm -f "$work/payload"
    [ ! -d "$tree/share" ] || cp -Rf "$tree/share" "$prefix/" ||
        warn "cannot install the man pages and completions in $prefix/share"
}

# sudo and systemd have search paths of their own, so any other copy may take precedence.
report_other_copies() {
    printf '%s\n' "$user_path:/usr/local/bin:/usr/bin" | tr : '\n' | while IFS= read -r directory; do
        ! is_other "$directory/starling" "$target" || echo "$(readlink -f "$directory")/starling"
    done | sort -u | while IFS= read -r other; do
        warn "$other is another copy, which may run instead of $target; upgrade or remove it"
    done
    case :$user_path: in
        *:"${target%/*}":*) ;;
        *) warn "add ${target%/*} to PATH" ;;
    esac
}

main() {
    umask 022
    user_path=$PATH note=''
    # dpkg needs programs in sbin, which `su` leaves out.
    export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"
    parse_arguments "$@"
    detect_architecture
    choose_method
    create_work_directory
    if [ -z "$file" ]; then
        read_manifest
    else
        size=$(wc -c <"$file") || fail "cannot read $file" "Check the path."
    fi
    fetch_payload
    cause=$(unpack 2>&1) ||
        fail "cannot unpack $file: $(printf '%s\n' "$cause" | head -n 3)" "Check the free disk space in $parent."
    check_binary
    if [ -n "$check" ]; then
        "$tree/bin/starling" --context=local --json doctor
        return
    fi
    if [ "$kind" = deb ]; then install_package; else install_files; fi
    printf 'Installed %s as %s.%s\n' "$version" "$target" "${note:+ $note}"
    report_other_copies
}

{ main "$@" </dev/null; }
