# One life of a host between two power cuts: see power.rs. Arguments: STARLING LIFE last|cut
set -e
starling=$1 life=$2
[ "$life" != 0 ] || mke2fs -q -t ext4 /dev/vdb
mount /dev/vdb /mnt
export STARLING_DATA=/mnt/starling STARLING_SOCKET=/run/api.sock
"$starling" up --name guest
if [ "$life" = 0 ]; then
    mkdir /tmp/image
    cp /bin/busybox /tmp/image
    tar -C /tmp/image -cf /tmp/image.tar busybox
    "$starling" image import /tmp/image.tar box
    "$starling" run -d --name stays box /busybox sleep 86399
fi
"$starling" jobs --all | sed 's/ .*//; s/^/known /'
for _ in $(seq 60); do
    if pgrep -xf '/busybox sleep 86399' >/dev/null; then
        echo "the service runs"
        break
    fi
    sleep 1
done
[ "$life" = 0 ] || [ -s "/mnt/unsynced-$((life - 1))" ] || echo "what was not synced is lost"
[ "$3" = cut ] || exit 0

submit() {
    for number in $(seq 1000); do
        "$starling" -q run -d --name "job-$life-$1-$number" --exec -- true >/dev/null
        echo "acknowledged job-$life-$1-$number"
        touch /tmp/busy
    done
}
for user in a b c; do submit $user & done
until [ -e /tmp/busy ]; do sleep 0.1; done
sleep "3.$((life * 37 % 100))"
echo something >"/mnt/unsynced-$life"
echo "CUT THE POWER"
wait
