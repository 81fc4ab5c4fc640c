#!/bin/sh
# Installation and removal steps. The Debian and RPM packages run this script. With the tarball, run it manually:
#   /usr/lib/dpr/package/host activate
#   /usr/lib/dpr/current/host check       fails if the running daemon would not start again
#   /usr/lib/dpr/current/host remove      stops the node and keeps /etc/dpr and /var/lib/dpr
#
# A daemon loads files lazily, so its files must remain until it exits. Each version is therefore moved or hard-linked
# from package/ to its own directory. The symlink "current" points to the version that starts next.
set -eu

library=/usr/lib/dpr
unpacked=$library/package
link=/usr/local/bin/dpr
services='dpr.service dpr-shutdown.service'
# The package has the links that pull in this unit, so it is never enabled.
boot=dpr-boot.service
# The postrm of 0.4.0 lifts the access lists unless it finds this file name in this script.
drop_in=nftables.service.d/dpr-nftables.conf

say() {
  echo "dpr: $*" >&2
}

has_systemd() {
  [ -d /run/systemd/system ]
}

# Prefer deb-systemd-invoke, which honors the local policy on starting services.
service() {
  if command -v deb-systemd-invoke >/dev/null; then deb-systemd-invoke "$@"; else systemctl "$@"; fi
}

# $1: unit, $2: action
is_forbidden() {
  answer=0
  [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d "$1" "$2" || answer=$?
  [ "$answer" = 101 ]
}

# Starts a unit that waits for the end of the boot. Does not block, because the boot may be waiting for this script.
# deb-systemd-invoke always blocks, so its checks are repeated here: policy-rc.d, and whether the unit is enabled.
start_later() {
  is_forbidden "$1" start || ! systemctl --quiet is-enabled "$1" || systemctl --no-block start "$1"
}

# Whether the next daemon may get other flags, variables or credentials than process $1.
is_unit_changed() {
  systemctl daemon-reload || true
  for file in /etc/systemd/system/dpr.service $(systemctl show -p DropInPaths -p EnvironmentFiles --value dpr.service); do
    [ -n "$(find -L "$file" -newer "/proc/$1" 2>/dev/null)" ] || continue
    ! grep -qE 'DPR_|ExecStart|EnvironmentFile|WorkingDirectory|Credential' "$file" || return 0
  done
  return 1
}

# Fails if the unit has a working daemon, and the version in directory $1 would not start in its place.
check() {
  has_systemd && systemctl --quiet is-active dpr.service || return 0
  pid=$(systemctl show --property MainPID --value dpr.service)
  # The unit may have its own mounts, such as credentials.
  enter="nsenter --target $pid --mount --net"
  [ -n "$pid" ] && $enter test -x "$1/cli/dpr" 2>/dev/null || enter=
  answer=0
  problems=$(NODE_DISABLE_COMPILE_CACHE=1 $enter "$1/cli/dpr" config check --pid "$pid" 2>&1) || answer=$?
  # 4: an invalid configuration; 113: a release before 0.4.0. Any other exit code is no verdict.
  [ "$answer" = 4 ] || [ "$answer" = 113 ] || return 0
  printf '%s\n' "$problems" >&2
  [ "$answer" = 4 ] && is_unit_changed "$pid" || return 1
  say "continuing, because $file has changed since the daemon started, and may solve this"
}

# $1: linked, if package/ belongs to a package manager
settle() {
  version=$(sed -n 's/^ *"version": "\(.*\)",$/\1/p' "$unpacked/package.json")
  [ -n "$version" ] || { say "$unpacked is incomplete"; exit 1; }
  if [ "$1" != linked ]; then
    rm -rf "${library:?}/$version"
    mv "$unpacked" "$library/$version"
  elif ! { mkdir -p "$library/$version" && cp -alf "$unpacked/." "$library/$version/"; }; then
    # Some file systems have no hard links.
    cp -af "$unpacked/." "$library/$version/" || {
      [ "$version" = "$before" ] || rm -rf "${library:?}/$version"
      say "not enough disk space for this version${before:+; keeping $before}"
      exit 1
    }
  fi
  # With SELinux, extracted files inherit their directory's type, but a service must start from an executable type.
  ! command -v restorecon >/dev/null || restorecon -R "$library/$version" || true
  # Fails on the wrong architecture or with an incompatible C library.
  "$library/$version/cli/dpr" --version >/dev/null || {
    [ "$version" = "$before" ] || rm -rf "${library:?}/$version"
    say "this version does not run on this host${before:+; keeping $before}"
    exit 1
  }
  ln -sfn "$version" "$library/current.new"
  # Early versions of uutils treat the existing symlink as its target directory.
  mv -fT "$library/current.new" "$library/current" 2>/dev/null || {
    ln -sfn "$version" "$library/current"
    rm -f "$library/current.new"
  }
}

# An installation from a checkout has a link in /usr/local/bin and units in /etc, which would hide ours.
take_over() {
  program=$(readlink -f "$link" || true)
  case $program in "$library"/*) return ;; esac
  checkout=${program%/cli/dpr}
  if [ -L "$link" ] && [ "$checkout" != "$program" ] && grep -qs '"name": "dpr-cluster"' "$checkout/package.json"; then
    # Scripts may call it.
    ln -sfn /usr/bin/dpr "$link"
    say "$link now points to the packaged version; if you no longer need the checkout, run: rm -r $checkout"
    taken=yes
  fi
  for name in $services $boot; do
    file=/etc/systemd/system/$name
    [ -f "$file" ] || continue
    taken=yes
    sum=$(sha256sum <"$file")
    if grep -qF "${sum%% *}" "$library/current/former-units"; then
      rm -f "$file" "/etc/systemd/system/dpr.service.wants/$name"
      [ "$name" != "$boot" ] || rm -f "/etc/systemd/system/multi-user.target.wants/$boot"
      rmdir /etc/systemd/system/dpr.service.wants 2>/dev/null || true
    else
      say "$file has local changes and overrides the packaged unit. Move the changes to a drop-in: systemctl edit $name"
    fi
  done
}

start() {
  if command -v systemctl >/dev/null && [ -z "$before" ]; then
    # shellcheck disable=SC2086
    systemctl --quiet --force enable $services || true
  fi
  has_systemd || return 0
  systemctl daemon-reload || true
  start_later dpr-shutdown.service || true
  case $(systemctl is-active dpr.service) in
    active | activating | reloading) service restart dpr.service || say 'the daemon failed to restart; see systemctl status dpr' ;;
    *) [ -n "$before$taken" ] || service start dpr.service || true ;;
  esac
}

# After a failed upgrade, the current version may be 0.4.0, which lifts the access lists without a flag.
lift_flag() {
  ! "$library/current/cli/dpr" node stop --help | grep -qe --lift-access-lists || echo --lift-access-lists
}

# Removes versions that no process uses.
sweep() {
  programs=$(ls -l /proc/[0-9]*/exe 2>/dev/null || true)
  for directory in "$library"/*/; do
    directory=${directory%/}
    case $directory in "$unpacked" | "$library/current" | "$(readlink -f "$library/current")") continue ;; esac
    case $programs in
      *" $directory/"*) say "a daemon still runs from $directory: restart it" ;;
      # The unit's last command may still write its compile cache there.
      *) rm -rf "$directory" || say "$directory stays until the next upgrade" ;;
    esac
  done
}

case ${1:-} in
  activate)
    taken=
    before=$(readlink "$library/current" || true)
    # If the policy forbids the restart, its author may be about to replace the configuration.
    is_forbidden dpr.service restart || check "$unpacked" || {
      again="$unpacked/host $*"
      [ -z "${DPKG_MAINTSCRIPT_NAME:-}" ] || again='dpkg --configure dpr'
      say "the upgrade is not complete, because the new version would not start. The running daemon keeps serving."
      say "Fix the problem above, then run: $again"
      exit 1
    }
    settle "${2:-moved}"
    take_over
    start
    sweep
    ;;
  check) check "$library/current" ;;
  # Runs before the files are removed, because they are needed to revert the daemon's changes to the host.
  retire | remove)
    # Disable the units first, or the stop would report that the node rejoins at the next boot.
    # shellcheck disable=SC2086
    ! command -v systemctl >/dev/null || systemctl --quiet disable $services $boot || true
    lift=$(lift_flag)
    "$library/current/cli/dpr" node stop ${lift:+"$lift"} || true
    # shellcheck disable=SC2086
    ! has_systemd || systemctl stop $services $boot || true
    "$library/current/cli/dpr" node boot --undo ${lift:+"$lift"} >/dev/null || true
    [ "$(readlink "$link" || true)" != /usr/bin/dpr ] || rm "$link"
    [ "$1" = remove ] || exit 0
    rm -rf "$library" /usr/bin/dpr /usr/lib/systemd/system/dpr.service /usr/lib/systemd/system/dpr-shutdown.service \
      "/usr/lib/systemd/system/$boot" "/usr/lib/systemd/system/$drop_in" /usr/lib/systemd/system/dpr.service.wants \
      "/usr/lib/systemd/system/multi-user.target.wants/$boot" /usr/share/doc/dpr /usr/share/man/man8/dpr.8.gz /usr/share/man/man8/dpr-*.8.gz \
      /usr/share/bash-completion/completions/dpr /usr/share/zsh/vendor-completions/_dpr \
      /usr/share/lintian/overrides/dpr
    rmdir "/usr/lib/systemd/system/${drop_in%/*}" 2>/dev/null || true
    ! has_systemd || systemctl daemon-reload
    ;;
  *)
    say "usage: $0 activate|check|remove"
    exit 2
    ;;
esac
