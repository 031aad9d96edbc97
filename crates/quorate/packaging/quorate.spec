# Packs the files that `stage` has prepared. `release` defines quorate_version and quorate_tree.

# The binary is finished, and may be for another architecture.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# Every version of rpm can read this compression.
%global _binary_payload w9.gzdio

Name: quorate
Version: %{quorate_version}
Release: 1
Summary: Strongly consistent high availability for stock MySQL
License: MIT OR Apache-2.0
Requires(pre): shadow-utils
Recommends: logrotate
Recommends: polkit
Recommends: tzdata
Suggests: mysql-server
Suggests: rclone
Provides: user(mysql)
Provides: group(mysql)

%description
Quorate runs three or more MySQL servers as one strongly consistent database.
A sidecar process next to each server replicates the binlog through Raft. A
commit returns once a majority of the nodes has it on disk. When the primary
fails, another node takes over without losing an acknowledged commit.

If MySQL is not installed, the node downloads it on its first start.

%install
mkdir -p "%{buildroot}"
cp -a "%{quorate_tree}/." "%{buildroot}"
mkdir -p "%{buildroot}"/etc/quorate "%{buildroot}"/var/lib/quorate "%{buildroot}"/var/cache/quorate "%{buildroot}"/var/log/quorate

# The distributions reserve ID 27 for MySQL. A home directory that does not exist makes commands use /var/cache/quorate.
%pre
getent group mysql >/dev/null || groupadd --system --force --gid 27 mysql
if ! getent passwd mysql >/dev/null; then
  id_option=""
  getent passwd 27 >/dev/null || id_option="--uid 27"
  useradd --system $id_option --gid mysql --home-dir /nonexistent --no-create-home --shell /sbin/nologin \
    --comment "MySQL Server" mysql
fi

# Neither an installation nor an upgrade starts or restarts the node.
%post
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now quorate quorate-proxy quorate-archive quorate-backup.timer quorate-backup-verify.timer
  systemctl disable --now quorate-offsite quorate-offsite-check.timer
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload

# rpm keeps a directory that contains a node's files.
%files
%defattr(-,root,root)
/usr/bin/quorate
/usr/bin/quorate-sim
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
/usr/share/polkit-1/rules.d/quorate.rules
/usr/share/quorate
/usr/share/doc/quorate
%config(noreplace) /etc/logrotate.d/quorate
%dir %attr(0750,root,mysql) /etc/quorate
%dir %attr(0700,mysql,mysql) /var/lib/quorate
%dir %attr(0755,mysql,mysql) /var/cache/quorate
%dir %attr(0750,mysql,mysql) /var/log/quorate
