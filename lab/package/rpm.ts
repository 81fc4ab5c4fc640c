/** Builds the RPM package from an installation tree. It runs the scripts of the Debian package. */
import { execFileSync } from 'node:child_process'
import { copyFileSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DESCRIPTION, SUMMARY, type Machine, type Packing } from './tree.ts'

/**
 * Packs the tree, which must not have Debian's additions yet.
 * @param payload the compression, in rpm's notation. Every RPM distribution reads xz.
 */
export function packRpm(root: string, target: string, machine: Machine, packing: Packing, payload = 'w6.xzdio'): void {
  using work = mkdtempDisposableSync(join(tmpdir(), 'dpr-rpm-'))
  const macros = {
    _topdir: work.path,
    _dbpath: join(work.path, 'database'),
    _rpmfilename: 'dpr.rpm',
    _binary_payload: payload,
    // Keep the files as they are: no stripping, no recompression and no debug information.
    __os_install_post: '%{nil}',
    debug_package: '%{nil}',
    _build_id_links: 'none',
    // Make the build reproducible.
    _buildhost: 'localhost',
    use_source_date_epoch_as_buildtime: '1',
    clamp_mtime_to_source_date_epoch: '1',
  }
  const defines = Object.entries(macros).flatMap(([name, value]) => ['--define', `${name} ${value}`])
  const env = { ...process.env, SOURCE_DATE_EPOCH: String(packing.date.getTime() / 1_000), DPR_TREE: root }
  const file = join(work.path, 'dpr.spec')
  writeFileSync(file, spec(packing))
  execFileSync('rpmbuild', ['-bb', '--target', `${machine.uname}-linux`, ...defines, file], { env, stdio: 'pipe' })
  copyFileSync(join(work.path, 'RPMS/dpr.rpm'), target)
}

/**
 * rpmbuild reads the required libraries from the binaries, and names them by soname, which all distributions share. ip
 * and tc have no common path or package: they are in iproute and iproute-tc on Fedora and RHEL, and in iproute2 on
 * openSUSE. The package provides no libraries, because its libbpf and libatomic are private.
 *
 * An upgrade runs the new %post, the old %preun, deletes the old files, and then runs the old %postun and the new
 * %posttrans. The new version is activated in %posttrans, because until then package/ holds files of both versions.
 * The argument of %preun and %postun is the number of versions that stay installed. That of %posttrans differs between
 * rpm releases, so the previous version is read from the link instead.
 */
function spec({ version, maintainer }: Packing): string {
  return `Name: dpr
Version: ${version.replaceAll('-', '_')}
Release: 1
Summary: ${SUMMARY}
License: Apache-2.0
Packager: ${literal(maintainer)}
AutoProv: no
%global __requires_exclude ^libatomic
Requires: ((iproute and iproute-tc) or iproute2), nftables, coreutils, grep, sed
Recommends: wireguard-tools

%description
${DESCRIPTION}

%install
cp -a "$DPR_TREE/." "%{buildroot}"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"
chmod -R u=rwX,go=rX "%{buildroot}"

%files
%defattr(-,root,root,-)
/usr/bin/dpr
/usr/lib/dpr
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/dpr
/usr/share/doc/dpr
/usr/share/man/man8/*
/usr/share/zsh/site-functions/_dpr

%posttrans
set -- configure "$(readlink /usr/lib/dpr/current)"
${debianScript('postinst')}
%preun
[ "$1" = 0 ] || exit 0
set -- remove
${debianScript('prerm')}
%postun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
${debianScript('postrm')}`
}

function debianScript(name: string): string {
  return literal(readFileSync(join(import.meta.dirname, 'debian', name), 'utf8').replace(/^#!.*\n/u, ''))
}

/** Keeps rpmbuild from expanding macros in the text. */
function literal(text: string): string {
  return text.replaceAll('%', '%%')
}
