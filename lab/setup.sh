#!/bin/sh
# Installs what one command needs: the npm packages in the lock file, and programs from Debian's packages. The script is
# idempotent, says first what it installs, and starts no services. It names the programs that it cannot install.
#
#     lab/setup.sh [demo | test | faults | lab | all | package] [ARGUMENT...]
#
# The default is `lab` and `package`. The arguments are those of the demo or of `npm run package`.
set -eu

cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin:/sbin
export PATH

say() {
  echo "setup: $1" | fold -s -w 100 >&2
}

fail() {
  say "$1"
  exit 1
}

# Pairs of a command or file and its Debian package.
demo='ip:iproute2 nft:nftables sysctl:procps'
unit='openssl:openssl'
cluster="$demo tcpdump:tcpdump nginx:nginx-light curl:curl"
faults="$unit $cluster ethtool:ethtool faketime:faketime prlimit:util-linux wg:wireguard-tools wireguard-go:wireguard-go
  bird:bird2"
lab="$faults wrk:wrk dnsmasq:dnsmasq-base unbound:unbound ab:apache2-utils haproxy:haproxy keepalived:keepalived ipvsadm:ipvsadm rsvg-convert:librsvg2-bin
  /usr/lib/nginx/modules/ngx_stream_module.so:libnginx-mod-stream
  /usr/share/fonts/truetype/liberation/LiberationSans-Regular.ttf:fonts-liberation"
compiler='clang:clang llvm-objcopy:llvm /usr/include/bpf/bpf_helpers.h:libbpf-dev'
deb='llvm-objcopy:llvm dpkg-deb:dpkg'
rpm='llvm-objcopy:llvm rpmbuild:rpm'
repository="$deb apt-ftparchive:apt-utils gpg:gpg gpg-agent:gpg-agent"
slow='qemu-system-x86_64:qemu-system-x86 busybox:busybox-static mmdebstrap:mmdebstrap cpio:cpio xz:xz-utils
  chromium:chromium jq:jq /usr/lib/frr/bgpd:frr groff:groff-base promtool:prometheus systemd-analyze:systemd
  mariadbd:mariadb-server /usr/lib/galera/libgalera_smm.so:galera-4'

install_npm_packages() {
  # The stamp holds the checksum of the lock file that node_modules was made from.
  lock=$(sha256sum package-lock.json)
  # npm writes its list last. Without vitest, only the production dependencies are installed.
  if [ -f node_modules/.package-lock.json ] && [ -f node_modules/.bin/vitest ]; then
    if [ -f .setup-stamp ]; then
      [ "$(cat .setup-stamp)" != "$lock" ] || return 0
    elif [ -n "$(find node_modules/.package-lock.json -newer package-lock.json)" ]; then
      printf '%s\n' "$lock" >.setup-stamp
      return
    fi
  fi
  command -v npm >/dev/null 2>&1 || fail 'npm not found; install Node.js with npm'
  [ -w . ] || fail "cannot write to $PWD; use a clone of your own"
  say 'installing the npm packages, including Node.js 26, into node_modules'
  # npm must run on the system's Node.js, which the link would hide.
  rm -f .setup-stamp node_modules/.bin/node
  # The native packages of the test tools ask for a Node.js with this feature: 20.19, 22.12 or later.
  preload=
  node -e 'process.exit(+!process.features.require_module)' || preload="-r \"$PWD/lab/package/bundled-version.cjs\""
  # Print errors even under `npm --silent`, which nested calls inherit.
  NODE_OPTIONS="${NODE_OPTIONS:-} $preload" npm ci --no-progress --loglevel=error >&2 ||
    fail 'npm ci failed; see the output above'
  printf '%s\n' "$lock" >.setup-stamp
}

# Prints why no lab can be built, or nothing.
missing_privileges() {
  PATH=$PWD/node_modules/.bin:$PATH node --no-warnings --input-type=module \
    -e "console.log((await import('./lab/privileges.ts')).missingPrivileges() ?? '')"
}

package_tools() {
  named= is_value=
  for argument; do
    [ -z "$is_value" ] || { is_value= && continue; }
    case $argument in
      deb | tar | --fast) named="$named $deb" ;;
      rpm) named="$named $rpm" ;;
      apt) named="$named $repository" ;;
      image | kubernetes | --kubernetes) named="$named $deb" ;;
      --machine | --key | --version | --out) is_value=1 ;;
      package | --*=*) ;;
      # The build refuses this argument, so it needs no tools.
      *) return ;;
    esac
  done
  echo "${named:-$rpm $repository}"
}

install_debian_packages() {
  [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null 2>&1 || return 1
  say "installing with apt-get:$packages"
  # Debian starts what it installs unless this file says no (invoke-rc.d, exit code 101): nginx must not take port 80.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    trap 'exit 1' HUP INT TERM
    printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod 755 "$policy" || return 1
  fi
  export DEBIAN_FRONTEND=noninteractive
  # Unquoted: one word for each package.
  # shellcheck disable=SC2086
  apt-get update -qq >/dev/null && apt-get install -y -qq --no-install-recommends $packages >/dev/null || return 1
  # Do not start these services at boot either.
  for pair in nginx:nginx-light haproxy:haproxy ipvsadm:ipvsadm bird:bird2 frr:frr prometheus:prometheus \
    keepalived:keepalived mariadb:mariadb-server unbound:unbound; do
    case "$packages " in *" ${pair#*:} "*) update-rc.d "${pair%%:*}" disable >/dev/null 2>&1 || true ;; esac
  done
}

what=${1:-default}
case $what in
  demo)
    needed=$demo unprivileged=
    case " $* " in *' --simulated '* | *' --help '*) needed= ;; *' --anycast '*) needed="$demo bird:bird2" ;; esac
    ;;
  test) needed="$unit $cluster" unprivileged=$unit ;;
  faults) needed=$faults ;;
  lab) needed=$lab ;;
  default) needed="$lab $rpm $repository" ;;
  all) needed="$lab $rpm $repository $compiler $slow" ;;
  package) needed=$(package_tools "$@") unprivileged=$needed ;;
  *) fail "unknown argument $what; use demo, test, faults, lab, all or package" ;;
esac

install_npm_packages
[ -e node_modules/.bin/node ] || INIT_CWD=$PWD sh lab/package/prepare.sh
obstacle=$(missing_privileges)
if [ -n "$obstacle" ]; then
  [ -n "${unprivileged+set}" ] || fail "this command needs root and network namespaces: $obstacle"
  needed=$unprivileged
fi
# The eBPF objects are committed, so only a changed source needs the compiler.
(cd datapath/kernel/programs && sha256sum -c ./*.sum >/dev/null 2>&1) || needed="$needed $compiler"

programs= packages=
for pair in $needed; do
  case "$packages " in *" ${pair#*:} "*) continue ;; esac
  case $pair in
    /*) [ ! -e "${pair%%:*}" ] || continue ;;
    *) ! command -v "${pair%%:*}" >/dev/null 2>&1 || continue ;;
  esac
  programs="$programs ${pair%%:*}" packages="$packages ${pair#*:}"
done
if [ -n "$packages" ] && ! install_debian_packages; then
  say "missing programs:$programs (on Debian, as root: apt install$packages)"
  [ "$what" != package ] || exit 1
  say 'continuing with what can run'
fi
sh datapath/kernel/compile.sh
