# Makes folder $1 the root of a machine, and becomes its systemd. It must be process 1 of new PID,
# mount, network, UTS, IPC and cgroup namespaces. The machine can read folder $2 as /dist, and the
# Python in $3 as /opt/interpreter: the unit hides home folders, where interpreters often are.
#
# /usr and /etc are overlays, so the host's files are only read. The host's units and generators
# are hidden, so none of its services starts a second time, and kernel settings are read-only.
set -euo pipefail
((BASHPID == 1))
machine=$1 root=$1/root

mkdir -p "$root"/{usr,etc,opt/interpreter,var/lib,var/log,var/tmp,run,tmp,dev,proc,sys,dist,work,old}
chmod 755 "$root"
mount --bind "$root" "$root"
for folder in usr etc; do
  mkdir -p "$machine"/{upper,work}/$folder
  mount -t overlay overlay "$root/$folder" \
    -o "lowerdir=/$folder,upperdir=$machine/upper/$folder,workdir=$machine/work/$folder"
done
for link in bin sbin lib lib64; do ln -sfn usr/$link "$root/$link"; done
mount --bind -o ro "$2" "$root/dist"
mount --bind -o ro "$3" "$root/opt/interpreter"

mount --bind "$machine/units" "$root/usr/lib/systemd/system"
mkdir -p "$machine/etc-systemd/system"
mount --bind "$machine/etc-systemd" "$root/etc/systemd"
for folder in usr/lib/systemd/system-{,environment-}generators usr/local/lib/systemd; do
  if [ -d "$root/$folder" ]; then mount -t tmpfs -o ro tmpfs "$root/$folder"; fi
done
# journald would switch on the kernel's audit, which all namespaces share.
printf '[Journal]\nAudit=\nReadKMsg=no\nStorage=volatile\n' >"$root/etc/systemd/journald.conf"

mount -t tmpfs -o mode=755 tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
for device in null zero full random urandom tty; do cp -a /dev/$device "$root/dev/"; done
mkdir "$root"/dev/{pts,shm}
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
touch "$root/dev/console"
mount --bind "$machine/console" "$root/dev/console"
mount -t proc proc "$root/proc"
for path in sys sysrq-trigger; do
  if [ -e "$root/proc/$path" ]; then mount --bind -o ro "$root/proc/$path" "$root/proc/$path"; fi
done
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"

cd "$root"
pivot_root . old
umount --lazy /old
mount --make-rshared /
rm -f /etc/machine-id
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
ip link set lo up

host_wide=-sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog,-audit_control,-audit_read,-mac_admin
exec setpriv --bounding-set=$host_wide env -i container=raftd-test /usr/lib/systemd/systemd \
  --unit=multi-user.target --log-target=journal
