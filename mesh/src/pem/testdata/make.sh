#!/bin/sh
# Writes the fixtures of this directory with OpenSSL 3.0. The keys protect nothing.
set -eu
cd "$(dirname "$0")"
pass="pass:secret"

openssl ecparam -name prime256v1 -genkey -out sec1.key
openssl genrsa -traditional -out pkcs1.key 2048
openssl req -x509 -key sec1.key -subj /CN=ec -days 36500 -out ec.crt

for cipher in aes128 aes192 aes256 des3; do
    openssl ec -in sec1.key -$cipher -passout "$pass" -out legacy-$cipher.key
done
openssl pkcs8 -topk8 -in sec1.key -passout "$pass" -out pbes2.key
openssl pkcs8 -topk8 -in sec1.key -passout "$pass" -v2 des3 -v2prf hmacWithSHA1 -out pbes2-des3.key
openssl pkcs8 -topk8 -in sec1.key -passout "$pass" -scrypt -outform DER -out pbes2-scrypt.der

# Files that are refused.
openssl pkcs8 -topk8 -in sec1.key -passout "$pass" -v1 PBE-SHA1-3DES -out pbes1.key
openssl ec -in sec1.key -camellia128 -passout "$pass" -out legacy-camellia.key
openssl ec -in sec1.key -no_public -out no-public.key
openssl ec -in sec1.key -param_enc explicit -out explicit.key
openssl ec -in sec1.key -pubout -out public.key
openssl genrsa -out rsa1024.key 1024
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
openssl genpkey -algorithm ED448 -out ed448.key
openssl req -new -key sec1.key -subj /CN=localhost -out request.csr
openssl pkcs12 -export -in ec.crt -inkey sec1.key -passout "$pass" -out bundle.p12
openssl crl2pkcs7 -nocrl -certfile ec.crt -out bundle.p7b

# Version 1: an authority, and a certificate of it for sec1.key. Only `openssl ca` sets dates.
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
: > "$work/index"
echo 07 > "$work/serial"
cat > "$work/cnf" <<CNF
[test]
database = $work/index
serial = $work/serial
new_certs_dir = $work
default_md = sha256
policy = policy
[policy]
commonName = supplied
CNF
sign() {
    openssl ca -batch -notext -config "$work/cnf" -name test -keyfile pkcs1.key \
        -startdate 20200101000000Z -enddate 21200101000000Z "$@"
}
openssl req -new -key pkcs1.key -subj /CN=rsa -out "$work/rsa.csr"
sign -selfsign -in "$work/rsa.csr" -out rsa.crt
sign -cert rsa.crt -in request.csr -out version1.crt
