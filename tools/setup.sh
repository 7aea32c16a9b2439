#!/bin/sh
# Prepares a checkout: `setup.sh run|docs|test|check|test-all|prove` installs what that make target needs, and no more.
#
# Needs git, make and the Python that `.python-version` names.
# It is safe to repeat: each step leaves a stamp that names its inputs.
# Only `test-all` and `prove` install anything outside the checkout. They use root or sudo where they have it.
# A system package or toolchain that cannot be installed is reported, and the tests that need it are skipped.
set -eu
cd "$(dirname "$0")/.."
what=${1:-test-all}
venv=.venv
version=$(cat .python-version)

say() { printf 'setup: %s\n' "$*" >&2; }

# with_progress LABEL COMMAND...: print the time and the command's latest line every few seconds. It prints whole lines,
# which need no terminal. The end of the command's output is shown if it fails.
with_progress() (
    label=$1 output=$(mktemp "${TMPDIR:-/tmp}/moldau-setup.XXXXXX")
    shift
    trap 'rm -f "$output"' EXIT
    trap 'exit 130' HUP INT TERM
    report_progress "$label" "$output" &
    "$@" >"$output" 2>&1 || { tail -n 40 "$output" >&2; exit 1; }
)

report_progress() {
    seconds=0
    while sleep 1 && [ -e "$2" ] && kill -0 $$ 2>/dev/null; do
        seconds=$((seconds + 1))
        if [ $((seconds % 5)) = 0 ]; then
            say "  $1, $seconds s$(tail -n 1 "$2" 2>/dev/null | cut -c 1-80 | sed 's/^ */: /')"
        fi
    done
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; elif command -v sudo >/dev/null 2>&1 && sudo -n true 2>/dev/null; then sudo -n "$@"; else return 1; fi
}

apt_updated=
# apt PACKAGE...: install Debian packages where that is allowed.
apt() {
    command -v apt-get >/dev/null 2>&1 || return 1
    if [ -z "$apt_updated" ]; then
        as_root apt-get update -qq >/dev/null 2>&1 || true
        apt_updated=yes
    fi
    say "apt-get install $*"
    with_progress apt-get as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@"
}

# is_supported PATH [or-newer]: whether a Python has the project's version. One that PYTHON names may also be newer.
is_supported() {
    "$1" -I -c '
import sys
found, wanted = sys.version_info[:2], tuple(map(int, sys.argv[1].split(".")))
sys.exit(found < wanted or (found > wanted and not sys.argv[2]))' "$version" "${2:-${PYTHON:-}}" 2>/dev/null
}

# How long a Python takes for a little work, in microseconds: the best of fifteen. One that other users cannot reach
# counts double: services, and tests of them, run as users of their own.
speed_of() {
    is_supported "$1" || return 1
    "$1" -I -c '
import os, sys, time
class Point:
    __slots__ = ("x",)
    def __init__(self, x): self.x = x
    def plus(self, y): return self.x + y
def work():
    begun, kept = time.process_time(), {}
    for i in range(50000): kept[i & 255] = Point(i).plus(i)
    return time.process_time() - begun
path, hidden = os.path.realpath(sys.executable), False
while path != "/":
    hidden, path = hidden or not os.stat(path).st_mode & 1, os.path.dirname(path)
print(int(1e6 * min(work() for _ in range(15)) * (1 + hidden)))' 2>/dev/null
}

# PYTHON if it is set, else the quickest: one built without optimisations (pyenv's default) takes half as long again as
# a distribution's, and so would the broker.
find_python() {
    found='' quickest=''
    for name in ${PYTHON:-python$version /usr/bin/python$version /usr/local/bin/python$version python3}; do
        path=$(command -v "$name") && took=$(speed_of "$path") || continue
        if [ -z "$found" ] || [ "$took" -lt "$quickest" ]; then
            found=$path quickest=$took
        fi
    done
    # A link to it may lie in a folder that other users cannot reach.
    [ -n "$found" ] && "$found" -I -c 'import os, sys; print(os.path.realpath(sys.executable))' && return
    say "Python $version is needed (set PYTHON to its path if it is not on the PATH)"
    exit 1
}

# Debian's Python may come without ensurepip: then pip enters the environment another way.
make_venv() {
    python=$(find_python)
    say "virtual environment of $("$python" -V) in $venv"
    if "$python" -m venv --clear "$venv" >/dev/null 2>&1; then return; fi
    "$python" -m venv --clear --without-pip "$venv"
    if "$python" -m pip --version >/dev/null 2>&1 && "$python" -m pip --python "$venv/bin/python" install -q pip; then return; fi
    for wheel in /usr/share/python-wheels/pip-*.whl; do
        if [ -e "$wheel" ] && "$venv/bin/python" "$wheel/pip" install -q --no-index "$wheel"; then return; fi
    done
    rm -rf "$venv"
    say "no way found to get pip into a virtual environment: install the package python$version-venv"
    exit 1
}

# fresh STAMP KEY: whether the step was done for this very key.
fresh() { [ -e "$venv/$1" ] && [ "$(cat "$venv/$1")" = "$2" ]; }
stamp() { printf '%s\n' "$2" >"$venv/$1"; }
hash_of() { cat "$@" | cksum; }

is_supported "$venv/bin/python" or-newer && "$venv/bin/python" -c 'import pip' 2>/dev/null || make_venv

system_packages() {
    missing=
    for pair in cc:gcc ip:iproute2 kcat:kcat javac:openjdk-25-jdk-headless mvn:maven \
        strace:strace logrotate:logrotate pgbouncer:pgbouncer promtool:prometheus \
        chromium-headless-shell:chromium-headless-shell \
        amtool:prometheus-alertmanager mariadb-install-db:mariadb-server-core my_print_defaults:mariadb-client-core \
        curl:curl ps:procps lsof:lsof logger:bsdutils socat:socat rsyslogd:rsyslog journalctl:systemd; do
        command -v "${pair%%:*}" >/dev/null 2>&1 || missing="$missing ${pair##*:}"
    done
    # Debian keeps the server's programs off the PATH.
    command -v postgres >/dev/null 2>&1 || ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"
    ls /usr/lib/*/odbc/psqlodbcw.so >/dev/null 2>&1 || missing="$missing odbc-postgresql"
    ls /usr/lib/*/libodbc.so.2 >/dev/null 2>&1 || missing="$missing libodbc2"
    [ -x /lib/systemd/systemd-journal-remote ] || missing="$missing systemd-journal-remote"
    [ "$what" != prove ] || ls /usr/lib/*/rsyslog/omkafka.so >/dev/null 2>&1 || missing="$missing rsyslog-kafka"
    for program in buildah debootstrap; do
        [ "$what" != prove ] || command -v $program >/dev/null 2>&1 || missing="$missing $program"
    done
    for pair in stdio.h:libc6-dev openssl/ssl.h:libssl-dev; do
        echo "#include <${pair%%:*}>" | cc -E -x c -o /dev/null - 2>/dev/null || missing="$missing ${pair##*:}"
    done
    # One call is much faster than many, but fails as a whole if one package is unknown.
    if [ -n "$missing" ] && ! apt $missing; then
        for package in $missing; do
            apt "$package" || say "$package could not be installed: the tests that need it will be skipped"
        done
    fi
}

pip_install() { with_progress pip "$venv/bin/python" -m pip install --progress-bar off --disable-pip-version-check "$@"; }

# uv installs several times faster than pip, but does not read pip's settings. It must not bypass a configured index.
can_use_uv() {
    if "$venv/bin/python" -m pip config list | grep -qE '^[^=]*(index|proxy)'; then return 1; fi
    [ -x "$venv/bin/uv" ] || pip_install -c requirements/dev.txt --only-binary uv uv
}

# install_packages ARGUMENT...: install at the recorded versions. Both pip and uv must understand the arguments.
install_packages() {
    if can_use_uv; then
        with_progress uv "$venv/bin/uv" pip install --system-certs --python "$venv/bin/python" -c requirements/dev.txt "$@" && return
        say "uv has failed, so pip installs the packages"
    fi
    pip_install -c requirements/dev.txt "$@"
}

python_packages() {
    key=$(hash_of requirements/*.txt pyproject.toml)
    if [ -x "$venv/bin/moldau" ] && { fresh .installed "$key" || fresh ".installed-$what" "$key"; }; then return; fi
    extras=sql,connect,console,eventstore,security,schema
    installed=.installed-$what
    case $what in
    run)
        say "Moldau with the extras $extras"
        install_packages --compile -e ".[$extras]"
        ;;
    docs)
        if fresh "$installed" "$key"; then return; fi
        say "Material for MkDocs"
        install_packages mkdocs-material
        ;;
    test)
        say "Moldau and the packages of requirements/test.txt"
        # The tests import few of these packages' modules, and Python compiles those on demand.
        install_packages --no-compile -r requirements/test.txt -e ".[$extras,mysql,parquet,tiered,otel,apply,sso]"
        ;;
    *)
        say "Moldau and the packages of requirements/dev.txt"
        install_packages --compile -r requirements/dev.txt -e .
        installed=.installed
        ;;
    esac
    if [ "$what" != run ] && [ "$what" != docs ]; then
        pip_install --upgrade --no-deps --target "$venv/released" -r requirements/released.txt
    fi
    [ "$what" = docs ] || "$venv/bin/python" -m compileall -q -j 0 moldau # as for a package that is not editable
    stamp "$installed" "$key"
}

case $what in
run | docs | test | check)
    python_packages
    exit 0
    ;;
test-all | prove)
    system_packages &
    python_packages
    wait
    ;;
*)
    say "unknown target $what: use run, docs, test, check, test-all or prove"
    exit 2
    ;;
esac

# fetch_server MODULE [VERSION...]: without a version, all that the tests know.
fetch_server() {
    server=$1
    shift
    with_progress "$server" "$venv/bin/python" -m "tests.support.apps.$server" fetch "$@" || say "$server could not be fetched: what needs it will be skipped"
}
fetch_programs() {
    with_progress Kubernetes "$venv/bin/python" -m tests.support.deploy.programs fetch || say "Helm, Compose and Kubernetes could not be fetched: what needs them will be skipped"
    fetch_server mysql 9
    fetch_server postgresql
    fetch_server s3_server
}
fetch_programs & # it mostly downloads, while the next steps compute

key=$(hash_of bench/*.c bench/*.h)
if command -v cc >/dev/null 2>&1 && ! fresh .generators "$key"; then
    say "load generators (bench/*.c)"
    "$venv/bin/python" -m bench.build && stamp .generators "$key" || say "the load generators could not be built"
fi

# Maven runs only briefly, and the Go clients do little work. Optimising either would double the time of their builds.
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"
if command -v go >/dev/null 2>&1; then
    GOFLAGS="'-gcflags=all=-N -l -dwarf=false' $(go env GOFLAGS)"
    export GOFLAGS
fi

# Clients in other languages go into the user's cache. One whose toolchain is missing is reported and skipped.
"$venv/bin/python" -m tests.support.foreign "$what" others &
if command -v mvn >/dev/null 2>&1 && command -v java >/dev/null 2>&1; then
    key=$(hash_of tests/support/peer.pom.xml tests/support/peer.py)
    if ! fresh .peer "$key" || [ -n "$("$venv/bin/python" -m tests.support.peer missing)" ]; then
        say "Apache Kafka, the peer, into the user's cache"
        with_progress Maven "$venv/bin/python" -m tests.support.peer fetch && stamp .peer "$key" || say "Apache Kafka could not be fetched: what needs it will be skipped"
    fi
fi
"$venv/bin/python" -m tests.support.foreign "$what" maven
wait
if [ "$what" = prove ]; then
    with_progress "base image" "$venv/bin/python" -m tests.support.deploy.image fetch || say "the base image could not be built, which needs root: the image's tests will be skipped"
    for server in debezium iceberg_java mysql opensearch; do
        fetch_server $server
    done
    with_progress "MirrorMaker, Flink, Quix Streams and Pathway" "$venv/bin/python" -m bench.peers.installation || say "MirrorMaker, Flink, Quix Streams or Pathway could not be installed: their benchmark rows will fail"
fi
