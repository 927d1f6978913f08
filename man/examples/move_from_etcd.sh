#!/bin/sh
# Copies every key from etcd to raftd. Usage: move_from_etcd.sh ETCD_ADDRESS RAFTD_ADDRESS
set -eu
old=$1 new=$2 marker=moved-to-raftd

count() {
    etcdctl --endpoints="$1" get "" --from-key --limit=1 --keys-only -w fields |
        sed -n 's/"Count" : //p'
}

etcdctl --endpoints="$old" make-mirror "$new" >&2 &
mirror=$!
trap 'kill "$mirror"' EXIT

# The mirror copies the keys of the moment when it began, and only then the later changes.
until [ "$(count "$old")" -eq 0 ] || [ "$(count "$new")" -gt 0 ]; do
    kill -0 "$mirror"
    sleep 1
done

echo "Copying. Stop all programs that write to etcd, then press Enter."
read -r _

# Changes arrive in order: once this one is there, all earlier ones are.
token=$(date +%s)-$$
etcdctl --endpoints="$old" put "$marker" "$token" >/dev/null
until [ "$(etcdctl --endpoints="$new" get "$marker" --print-value-only)" = "$token" ]; do
    kill -0 "$mirror"
    sleep 1
done

echo "etcd has $(count "$old") keys, raftd has $(count "$new")."
