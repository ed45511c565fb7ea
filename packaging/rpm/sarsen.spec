# Built by scripts/release from the files in _sourcedir. The scriptlets are those of the Debian
# package, called with its arguments.

# Stripping the binary would remove its signature.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: sarsen
Version: %{sarsen_version}
Release: 1
Summary: Distributed, S3-compatible object store
License: Apache-2.0
Requires(post): /usr/sbin/useradd
Recommends: ca-certificates

%description
Sarsen stores objects with erasure coding and encryption, on one node or in a
cluster. This package contains the server, the client and a systemd unit.
The service is not enabled or started until you have configured it.

%install
cp -al %{_sourcedir}/. %{buildroot}

%post
if [ "$1" = 1 ]; then set -- configure; else set -- configure upgrade; fi
%include %{scriptlets}/postinst

%preun
[ "$1" = 0 ] || exit 0
set -- remove
%include %{scriptlets}/prerm

%postun
[ "$1" = 0 ] || exit 0
set -- purge
%include %{scriptlets}/postrm

%files
%config(noreplace) /etc/default/sarsen
/usr/bin/sarsen
/usr/lib/sarsen
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/sarsen
/usr/share/doc/sarsen
/usr/share/fish/vendor_completions.d/sarsen.fish
/usr/share/man/man1/*
/usr/share/sarsen
/usr/share/zsh/site-functions/_sarsen
