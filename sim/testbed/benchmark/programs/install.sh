#!/usr/bin/env bash
# install.sh BUG VERSION APT: installs one version of a bug's project into the current directory, which has a copy of the bug's folder,
# and compiles the workload. The directory APT holds the package lists of three Debian releases and the Go compiler.
set -euo pipefail
bug=$1 version=$2 apt=$3

pypi() { /usr/bin/python3 -m pip install -q --disable-pip-version-check --root-user-action=ignore --target . "$@"; }

node_modules() { npm install --silent --ignore-scripts --no-audit --prefix . "$@"; }

conda() { micromamba create -q -y -p "$PWD/env" --override-channels -c conda-forge --no-deps "$@"; }

# Unpacks packages into ./usr. It needs no root, and leaves the machine's own package lists alone.
debian() {
    local options=(-qq -o "Dir::Etc::SourceList=$apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$apt/lists"
        -o "Dir::Cache=$apt/cache" -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
    if [ ! -e "$apt/updated" ]; then
        mkdir -p "$apt/lists/partial" "$apt/cache"
        printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian %s main\n' \
            bullseye bookworm trixie >"$apt/sources.list"
        apt-get "${options[@]}" update
        touch "$apt/updated"
    fi
    apt-get "${options[@]}" download "$@"
    for file in ./*.deb; do dpkg-deb -x "$file" . && rm "$file"; done
}

golang() {
    debian "$@" golang-golang-x-{sys,text}-dev/bookworm
    local root=$apt/usr/lib/go-1.19
    [ -e "$root/bin/go" ] || (cd "$apt" && debian golang-1.19-{go,src}/bookworm)
    GOROOT=$root GOPATH=$PWD/usr/share/gocode GOCACHE=$apt/go-cache GO111MODULE=off CGO_ENABLED=0 "$root/bin/go" build -o load load.go
    rm -r usr
}

c() { cc -O2 -g -pthread -o load load.c -Ienv/include -L"$1" -Wl,-rpath,"$PWD/$1" -l:"$2"; }

case $bug in
    sqlparse | jmespath | ua-parser | urllib3 | httpcore | pickledb | pymemcache) pypi "$bug==$version" ;;
    pysyncobj-lock | pysyncobj-observer) pypi "pysyncobj==$version" ;;
    redis-py) pypi "redis==$version" ;;
    ioredis | nedb | bullmq | memjs | multer | node-fetch) node_modules "$bug@$version" ;;
    # The package `redis` does not pin the client that it wraps.
    node-redis) node_modules "@node-redis/client@$version" ;;
    socketio) node_modules socket.io@4.7.5 "socket.io-client@$version" ;;
    etcd-auth) conda "etcd==$version" ;;
    etcd-lock) if [[ $version == *-* ]]; then debian "etcd-server=$version" && mv usr env; else conda "etcd==$version"; fi ;;
    logrus) golang "golang-github-sirupsen-logrus-dev=$version" ;;
    afero) golang "golang-github-spf13-afero-dev=$version" ;;
    gson) debian "libgoogle-gson-java=$version" && javac -cp usr/share/java/gson.jar Load.java ;;
    glib) conda "libglib==$version" libiconv pcre2 && c env/lib libglib-2.0.so.0 ;;
    jansson) conda "jansson==$version" && c env/lib libjansson.so ;;
    lightgbm) pypi --no-deps "lightgbm==$version" && c lightgbm/lib lib_lightgbm.so ;;
    opam) conda "opam==$version" libstdcxx libgcc ;;
    # Neither registry has both versions.
    zoxide) if [[ $version == *-* ]]; then debian "zoxide=$version" && mv usr env; else conda "zoxide==$version"; fi ;;
    *) echo "install.sh: unknown bug $bug" >&2 && exit 2 ;;
esac
