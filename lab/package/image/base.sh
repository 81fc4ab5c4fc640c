#!/bin/sh
# Unpacks the base system of the container image from Debian packages. It installs nothing and runs none of the
# unpacked programs, so it needs no root and works for any architecture.
#   base.sh ROOT ARCHITECTURE
set -eu
umask 022
root=$1 architecture=$2

# For Node.js and libbpf; for the daemon; for reading the host's firewall; for the shell scripts.
packages='libatomic1 libstdc++6 libelf1 zlib1g  iproute2 nftables wireguard-tools wireguard-go netbase  iptables  dash busybox coreutils base-files'
# The scripts and `dpr doctor` need the first line. The second line is for `kubectl exec`.
applets='cat dirname grep head mkfifo readlink sleep stat tr uname
  cp id kill less ls mkdir ping ps rm sed tail tar wget'

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
[ -f "$keyring" ] || { echo "$keyring is missing: apt install debian-archive-keyring" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

mirror() { # LABEL DEFAULT: prefers the mirror that this machine uses
  apt-get indextargets --format '$(LABEL) $(REPO_URI)' 'Created-By: Packages' | sed -n "s/^$1 //p" | grep -m 1 . || echo "$2"
}

unpack() { # DIRECTORY RELEASE PACKAGE...: with their dependencies
  directory=$1 release=$2 apt=$work/$2
  shift 2
  mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$apt/none"
  : >"$apt/status"
  cat >"$apt/sources.list" <<END
deb [signed-by=$keyring] $(mirror Debian http://deb.debian.org/debian) $release main
deb [signed-by=$keyring] $(mirror Debian-Security http://deb.debian.org/debian-security) $release-security main
END
  # The machine's proxy settings apply, but not its sources, pins or hooks.
  cat >"$apt/apt.conf" <<END
Dir { State "$apt"; State::status "$apt/status"; Cache "$apt"; };
Dir::Etc { SourceList "$apt/sources.list"; SourceParts "$apt/none"; Preferences "$apt/status"; PreferencesParts "$apt/none"; };
#clear APT::Architectures;
#clear APT::Update;
#clear APT::Default-Release;
APT { Architecture "$architecture"; Architectures { "$architecture"; }; Install-Recommends "false"; Sandbox::User "$(id -un)"; };
Acquire::Languages "none";
END
  apt-get -c "$apt/apt.conf" -qq update --error-on=any
  apt-get -c "$apt/apt.conf" -qq install --download-only "$@"

  # Vulnerability scanners read status.d, which also names the source of each package.
  mkdir -p "$directory/var/lib/dpkg/status.d"
  for file in "$apt"/archives/*.deb; do
    name=$(dpkg-deb --field "$file" Package)
    # Only maintainer scripts need these.
    case $name in debconf | *awk | libmpfr* | libsigsegv* | libreadline* | readline-common | dpkg | tar | perl-base) continue ;; esac
    case $name in
      # entrypoint.sh needs an option that the env of BusyBox lacks.
      coreutils) dpkg-deb --fsys-tarfile "$file" | tar -x -C "$directory" ./usr/bin/env ./usr/share/doc/coreutils ;;
      *) dpkg-deb --extract "$file" "$directory" ;;
    esac
    dpkg-deb --field "$file" >"$directory/var/lib/dpkg/status.d/$name"
  done
  (
    cd "$directory"
    rm -rf usr/lib/*/gconv lib/systemd usr/share/bash-completion usr/share/info usr/share/lintian usr/share/locale usr/share/man
    find usr/share/doc -mindepth 2 ! -type d ! -name copyright -delete
    find usr/share/doc -type d -empty -delete
  )
}

# nft.sh explains why the image needs the nft of both Debian 12 and Debian 13.
# shellcheck disable=SC2086
unpack "$root" bookworm $packages
unpack "$root/opt/nft" trixie nftables

cd "$root"
mv usr/sbin/nft usr/sbin/nft-1.0.6
for applet in $applets; do ln -s busybox "bin/$applet"; done
ln -s ../usr/bin/env bin/env
# The maintainer scripts would create the rest.
rm -rf var/run
ln -s ../run var/run
echo 'root:x:0:0:root:/root:/bin/sh' >etc/passwd
echo 'root:x:0:' >etc/group
