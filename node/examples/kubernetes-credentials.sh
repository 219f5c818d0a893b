#!/bin/sh
# Creates the keys of kubernetes-control-plane.toml in the current directory, and stores them as
# secrets. The argument is the IP address of the control plane's node. Certificates last a year.
set -eu
address=${1:?usage: kubernetes-credentials.sh IP}
umask 077

# NAME SUBJECT [OPTION...] writes NAME.pem and NAME.key.
certificate() {
    name=$1 subject=$2
    shift 2
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 \
        -subj "$subject" -out "$name.pem" -keyout "$name.key" "$@"
}

# As above, signed by the CA. NAME.pem also contains the key.
signed() {
    certificate "$@" -CA ca.pem -CAkey ca.key -addext basicConstraints=critical,CA:FALSE
    cat "$1.key" >>"$1.pem"
}

certificate ca /CN=kubernetes-ca
signed server /CN=kube-apiserver -addext extendedKeyUsage=serverAuth \
    -addext "subjectAltName=IP:$address,IP:127.0.0.1"
signed admin /O=system:masters/CN=admin -addext extendedKeyUsage=clientAuth
openssl genrsa -out service-accounts.key 2048

cat >admin.kubeconfig <<END
apiVersion: v1
kind: Config
current-context: kubernetes
contexts:
  - name: kubernetes
    context: {cluster: kubernetes, user: admin}
clusters:
  - name: kubernetes
    cluster:
      server: https://$address:16443
      certificate-authority-data: $(base64 -w0 ca.pem)
users:
  - name: admin
    user:
      client-certificate-data: $(openssl x509 -in admin.pem | base64 -w0)
      client-key-data: $(base64 -w0 admin.key)
END

for file in ca.pem server.pem admin.pem service-accounts.key admin.kubeconfig; do
    starling secret create "kubernetes/$file" "$file"
done
