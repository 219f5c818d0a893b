#!/bin/sh -e
# Stands in for Testcontainers' Ryuk 0.8.1, which is published only as an image and as Go source.
# It reads a label from one client. When the client disconnects, it removes what has that label.

api() {
    method=$1 path=$2
    shift 2
    curl -sSG --fail-with-body --unix-socket /var/run/docker.sock -X "$method" "$@" "http://docker$path"
}

matching() {
    api "$1" "$2" --data-urlencode "filters={\"label\":{\"$label\":true}$3}"
}

api GET /_ping
echo " Started!"
nc -l -p 8080 -e sh -c 'cat >/tmp/filter'
label=$(tr -d '\r' </tmp/filter | cut -d= -f2-)
for id in $(matching GET "/containers/json?all=1" | grep -o '"Id":"[^"]*' | cut -d'"' -f4); do
    api DELETE "/containers/$id?force=1&v=1"
done
matching POST /networks/prune
matching POST /volumes/prune ',"all":{"true":true}'
matching POST /images/prune ',"dangling":{"false":true}'
