# Two agents behind the kernel's own queue: see `vm --netem`. Arguments: STARLING OPTIONS
set -e
starling=$1 options=$2
on() {
    host=$1
    shift
    STARLING_DATA=/tmp/$host STARLING_SOCKET=/run/$host.sock \
        nsenter "--net=/run/netns/$host" "$starling" "$@"
}
ip netns add h1
ip netns add h2
ip link add eth0 netns h1 type veth peer name eth0 netns h2
for number in 1 2; do
    ip -n "h$number" address add "10.9.0.$number/24" dev eth0
    ip -n "h$number" link set lo up
    ip -n "h$number" link set eth0 up
    tc -n "h$number" qdisc add dev eth0 root netem $options
done
on h1 up --name h1
on h2 join --name h2 "$(on h1 -q invite)"
lines=$(on h1 -q run --constraint node.hostname==h2 --exec -- seq 10000)
on h1 node ls
tc -n h1 -s qdisc show dev eth0
[ "$lines" = "$(seq 10000)" ]
echo "a task ran on h2, and its 10000 lines came to h1"
