#!/bin/sh
# Installs Hearth from a release, after it has verified the checksum. It starts nothing. See docs/operate/releases.md.
set -eu

USAGE="Usage: install.sh [--key FILE] [--prefix FOLDER] [SOURCE]
SOURCE is the URL of a release, a folder with its files, or an offline bundle (default: the folder of this script).
Systems with apt or dnf get a package, and others get the archive in /usr/local. --prefix installs the archive there.
--key names the publisher's public key. Nothing is installed unless that key has signed the checksums."

fail() {
  echo "install.sh: $*" >&2
  exit 1
}

has() { command -v "$1" >/dev/null; }

read_arguments() {
  prefix='' source='' key=''
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) echo "$USAGE" && exit ;;
      --prefix)
        [ -n "${2-}" ] || fail "--prefix needs a folder."
        prefix=$2
        shift
        ;;
      --key)
        [ -f "${2-}" ] || fail "--key needs a file with a public key."
        has openssl || fail "--key needs openssl. Install it and run this again."
        key=$2
        shift
        ;;
      -*) fail "Unknown option $1. See --help." ;;
      *)
        [ -z "$source" ] || fail "Give only one source. See --help."
        source=$1
        ;;
    esac
    shift
  done
  if [ -z "$source" ]; then
    source=$(dirname "$0")
    if [ ! -f "$0" ] || [ ! -f "$source/SHA256SUMS" ]; then fail "Give the URL of a release, its folder or an offline bundle."; fi
  fi
}

# Sets `kind` to url, folder or bundle.
check_source() {
  case $source in
    https://*) kind=url ;;
    *://*)
      # Whoever can alter a plain download can alter its checksum too.
      echo "$source" | grep -Eq '^http://(127\.0\.0\.1|localhost)(:[0-9]+)?(/|$)' ||
        fail "The URL must use https. Or copy the offline bundle to this machine and install from it."
      kind=url
      ;;
    *)
      [ -e "$source" ] || fail "$source does not exist."
      if [ -d "$source" ]; then kind=folder; else kind=bundle; fi
      ;;
  esac
  [ $kind != url ] || has curl || fail "Downloading needs curl. Install it and run this again."
}

# Copies a file of the release to the work folder, so that the verified bytes are those that get installed.
fetch() {
  case $kind in
    url)
      curl --fail --silent --show-error --location --proto-redir =https --connect-timeout 20 --max-time 3600 --retry 3 \
        --max-filesize 4000000000 "${source%/}/$1"
      ;;
    folder) cat "$source/$1" ;;
    # The folder's name is not verified yet, and an option of tar can run a command.
    bundle) tar -xOf "$source" -- "$(tar -tf "$source" | sed -n '1s,/.*,,p')/$1" ;;
  esac >"$work/$1" 2>"$work/error" || fail "Cannot get $1 ($(head -n 1 "$work/error")). Nothing was installed. Check the source."
}

check_signature() {
  if [ -z "$key" ]; then
    echo "No signature is checked without --key."
    return
  fi
  fetch SHA256SUMS.sig
  openssl dgst -sha256 -verify "$key" -signature "$work/SHA256SUMS.sig" "$work/SHA256SUMS" >/dev/null 2>&1 ||
    fail "SHA256SUMS is not signed with $key. Nothing was installed. Check the key and the source."
  echo "The signature is correct."
}

# fetch_verified PATTERN: gets the one file in SHA256SUMS whose name matches, and sets `file` to its name.
fetch_verified() {
  fetch SHA256SUMS
  check_signature
  [ "$(grep -Ec "^[0-9a-f]{64}  $1\$" "$work/SHA256SUMS")" = 1 ] ||
    fail "SHA256SUMS must list exactly one $format for $arch. Check that the source is a release for this machine."
  line=$(grep -E "^[0-9a-f]{64}  $1\$" "$work/SHA256SUMS")
  file=${line#*  }
  echo "Getting $file"
  fetch "$file"
  [ "$(cd "$work" && sha256sum "$file")" = "$line" ] ||
    fail "The checksum of $file is wrong. Nothing was installed. Get the release again."
  echo "The checksum is correct."
}

install_deb() {
  # apt reads the file as the user _apt.
  chmod 755 "$work"
  # A new machine may have no package lists, which apt needs for missing dependencies.
  apt-get install --simulate "$work/$file" >/dev/null 2>&1 || apt-get update -qq || true
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-remove -qq "$work/$file" ||
    fail "apt could not install $file. Correct what it reports above, and run this again."
  executable=/usr/bin/hearth
}

install_rpm() {
  # dnf fails if it reaches no repository, so it is used only for missing dependencies.
  if rpm --upgrade --replacepkgs --test "$work/$file" 2>/dev/null; then
    rpm --upgrade --replacepkgs "$work/$file"
  else
    dnf install --assumeyes --quiet "$work/$file"
  fi || fail "Cannot install $file. Correct what is reported above, and run this again."
  executable=/usr/bin/hearth
}

# Files are unpacked on the target's file system and then renamed, so that a full disk leaves an installed version intact.
install_archive() {
  { mkdir -p "$prefix" && staging=$(mktemp -d "$prefix/.hearth.XXXXXX"); } 2>/dev/null || fail "Cannot write to $prefix. Run this as root."
  tar -xzf "$work/$file" -C "$staging" --strip-components=1 || fail "Cannot unpack $file in $prefix. Check the free space."
  "$staging/bin/hearth" --version >/dev/null || fail "The executable does not run here. It needs glibc 2.34 or later."
  (cd "$staging" && find . -type f) | while read -r path; do
    mkdir -p "$prefix/${path%/*}"
    mv -f "$staging/$path" "$prefix/$path"
  done
  executable=$prefix/bin/hearth
  for program in mkfs.ext4 nft; do
    (PATH=$PATH:/usr/sbin:/sbin && has $program) || echo "Workers need $program. Install the packages e2fsprogs and nftables."
  done
}

main() {
  umask 022
  read_arguments "$@"
  check_source
  case $(uname -sm) in
    "Linux x86_64") arch=amd64 ;;
    "Linux aarch64") arch=arm64 ;;
    *) fail "Hearth runs on Linux with x86-64 or arm64, and this is $(uname -sm)." ;;
  esac
  [ -n "$prefix" ] || [ "$(id -u)" = 0 ] || fail "Run this as root, or choose a folder with --prefix."

  staging=''
  work=$(mktemp -d "${TMPDIR:-/var/tmp}/hearth.XXXXXX")
  trap 'rm -rf "$work" ${staging:+"$staging"}' EXIT
  trap 'exit 130' HUP INT TERM

  version='[0-9][0-9A-Za-z.+-]*'
  if [ -z "$prefix" ] && has apt-get && has dpkg; then
    format=package
    fetch_verified "hearth_${version}_$arch\\.deb"
    install_deb
  elif [ -z "$prefix" ] && has dnf && has rpm; then
    format=package
    fetch_verified "hearth-$version\\.$(uname -m)\\.rpm"
    install_rpm
  else
    format=archive prefix=${prefix:-/usr/local}
    fetch_verified "hearth-$version-linux-$arch\\.tar\\.gz"
    install_archive
  fi
  echo "Installed $("$executable" --version) as $executable."
  echo "Next: 'hearth init' on the first machine, 'hearth join' on the others, or 'hearth upgrade' on a machine of a cluster."
}

# This is the last line, so that a partly downloaded script does nothing.
main "$@"
