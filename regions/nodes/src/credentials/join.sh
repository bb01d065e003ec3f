set -eu
umask 022
export PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
dir=$(mktemp -d) new=/usr/local/bin/.hanse.$$
trap 'rm -rf "$dir" "$new"' EXIT
printf '%s\n' "$ca" >"$dir/ca.pem"

get() { curl -q -sS --globoff --connect-timeout 10 --speed-limit 1000 --speed-time 60 "$@"; }
header() { tr -d '\r' <"$dir/head" | sed -n "s/^$1: //Ip"; }

# ask ROUNDS PATH OPTION...: sends a request to each server in turn until one handles it, and sets $code.
ask() {
  rounds=$1 path=$2 code=000
  shift 2
  while [ $((rounds -= 1)) -ge 0 ]; do
    for server in $servers; do
      case $server in https://*) ;; *) continue ;; esac
      code=$({
        printf 'header = "Authorization: Bearer %s"\n' "$token"
        case " $public " in *" $server "*) ;; *) printf 'cacert = "%s/ca.pem"\ncapath = "%s"\n' "$dir" "$dir" ;; esac
      } | get -K - -D "$dir/head" -w '%{http_code}' "$@" "${server%/}/node/$path") || code=000
      case $code in 000 | 429 | 5??) ;; *) return ;; esac
    done
    sleep 3
  done
}

# Shows the failure on the node's claim.
report() {
  if [ -s "$dir/failure" ]; then ask 4 failure -o /dev/null --data-binary "@$dir/failure"; fi
  exit "$1"
}
fail() { printf '%s\n' "$*" | tee "$dir/failure" >&2 && report 1; }

set -f
if ! command -v hanse >/dev/null; then
  command -v curl >/dev/null || { echo "cannot join: install curl" >&2 && exit 1; }
  case $(uname -sm) in
    'Linux x86_64') arch=amd64 ;;
    'Linux aarch64') arch=arm64 ;;
    *) fail "UnsupportedOS: the machine runs $(uname -sm); use Linux on x86_64 or aarch64" ;;
  esac
  touch "$new" || fail "SetupFailed: cannot write to /usr/local/bin; run this as root, on an image where it is writable"
  setting=gateway.node_binaries.$arch
  ask 100 "hanse/$arch" -o "$new"
  case $code in
    200) ;;
    302) get -fL --retry 3 --retry-connrefused -o "$new" --url "$(header location)" ||
      fail "DownloadFailed: cannot download hanse from its mirror; ask an administrator to check $setting" ;;
    401) fail "InvalidToken: the token has expired, or its claim is gone; run \`hanse node token\` again" ;;
    404) fail "UnsupportedOS: the servers have no hanse for $arch; ask an administrator to set $setting" ;;
    *) fail "DownloadFailed: no server has sent hanse; allow TCP from the machine to the gateways" ;;
  esac
  [ "$(sha256sum <"$new")" = "$(header hanse-sha256)  -" ] ||
    fail "ChecksumMismatch: the download of hanse has the wrong checksum; ask an administrator to check $setting"
  chmod 755 "$new"
  error=$("$new" --version 2>&1) ||
    fail "UnsupportedOS: hanse does not run; use an image with libstdc++, and a glibc as new as the servers': $error"
  mv "$new" /usr/local/bin/hanse
fi
printf '%s\n' "$token" | hanse node join --failure-file "$dir/failure" "$@" -- $servers || report $?
