#!/usr/bin/env bash
# Installs the missing dependencies of tests, demo and benchmarks, except Rust.
#
#   install.sh [PART...]     build tools, Postgres, Java, Kafka, and the named optional components:
#
#       torture_kafka        the Kafka version of the torture tests
#       debezium             Debezium, to run on Kafka Connect; DEBEZIUM_VERSION selects another version
#       previous_debezium    Debezium 3.6
#       old_debezium         Debezium 1.9 and 2.7, Kafka Connect 3.7, and the decoderbufs plugin
#       mirror_maker         MirrorMaker 2
#       registry             Apicurio Registry, its Avro converter, and Confluent's Python client
#       pgbouncer            a pooler between walpost and Postgres
#       aws                  moto, which imitates STS, Secrets Manager and SSM
#       kubernetes           kube-apiserver and etcd, from conda-forge; needs micromamba
#       patroni              Patroni, and etcd from conda-forge; needs micromamba
#       pg_upgrade           Postgres 17 with pg_upgrade from conda-forge, and Postgres 15 to upgrade; needs micromamba
#       postgis              PostGIS for Debian's Postgres
#       maintenance          pg_partman and pg_repack for Debian's Postgres, which this may upgrade
#       pgvector             Postgres 17 with pgvector from conda-forge; needs micromamba
#       faketime             a wall clock that jumps
#       valgrind             counts the instructions of a benchmark
#       debian               a Debian that boots beside this one, to install packages in
#       prometheus           Prometheus and promtool
#       drivers              for Postgres, Kafka and Connect, in Python, Go, Node and Java
#       python_drivers       only those in Python
#       applications         the drivers and ORMs of the manual's sample services; needs Go and Python
#       spring               Spring Boot with Hibernate, Flyway and Spring Kafka; needs JDK 25
#       collector            what the OpenTelemetry Collector receives spans with; needs Go
#       watermill            an application with Watermill's outbox, relay, forwarder and consumer; needs Go
#       wagtail              a Django application with a long history of migrations; needs Python
#       clickhouse           chdb, an embedded ClickHouse; needs Python
#       browser              Chromium with its WebDriver, and an accessibility checker
#       pngquant             shrinks the screenshots
#       image                buildah, and the packages that the container image's base consists of
#       zig                  a C compiler for other machines and older C libraries, for `make release`
#       helm                 Helm and the schemas of Kubernetes; needs Go and Python
#       book                 mdBook and the link checker lychee, from conda-forge; needs micromamba
#       kafka-VERSION        that version of Kafka, such as kafka-3.9.1
#       13 | 14 | ... | 19   that version of Postgres
#
# Packages come from the distribution through apt, jars from Maven, drivers from where their language
# has them. All but the distribution's are kept in ${WALPOST_CACHE:-${XDG_CACHE_HOME:-~/.cache}/walpost}. Safe to run again; a second run with
# nothing missing takes a fraction of a second.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
cache=${WALPOST_CACHE:-${XDG_CACHE_HOME:-~/.cache}/walpost}
kafka_version=4.3.1
torture_kafka_version=4.2.2
debezium_version=${DEBEZIUM_VERSION:-3.8.0.Final}
apicurio_registry_version=2.3.1.Final
apicurio_converter_version=2.6.13.Final
axe_version=4.11.1
compose_go_version=2.16.0
etcd_version=3.4.16
helm_version=3.17.3.post1
kubernetes_validate_version=1.37.0
lychee_version=0.23.0
mdbook_version=0.5.2
pgx_version=5.13.0
prometheus_operator_version=0.93.0
spring_boot_version=4.2.0
zig_version=0.17.1
zigbuild_version=0.24.1
declare -A postgres_versions=([13]=13.22.0 [14]=14.19.0 [15]=15.18.0 [16]=16.14.0 [17]=17.10.0 [18]=18.4.0 [19]=19.0.0)

# Maven ends before the optimizing compiler pays off.
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"

# shellcheck source=tests/services/distribution.sh
source "$here/distribution.sh"

say() { printf 'install: %s\n' "$*"; }
die() { printf 'install: %s\n' "$*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif have sudo; then
        sudo "$@"
    else
        die "needs root or sudo for: $*"
    fi
}

apt_updated=
update_apt() {
    [ -n "$apt_updated" ] || as_root apt-get update -qq
    apt_updated=1
}

apt_install() {
    have apt-get || die "apt-get not found; install the equivalents of these Debian packages and run again: $*"
    update_apt
    say "apt: $*"
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# Fails if no installed Java is recent enough. If the one on PATH is too old, the tests find another through
# the link $cache/java, so that the user's default stays as it is.
select_java() {
    local home
    if [ "$(java_major java)" -ge "$oldest_java" ]; then
        rm -f "$cache/java"
        return
    fi
    home=$(recent_java /usr/lib/jvm) || return 1
    ln -sfn "$home" "$cache/java"
}

jdk() {
    have javac && return
    have apt-get || die "javac not found; install a JDK $oldest_java or later and run again"
    update_apt
    apt_install "$(java_package jdk)"
}

default_postgres() { postgres_major /usr/lib/postgresql; }

# install_postgres PACKAGE
# The tests start their own servers; a cluster of the distribution's would only hold port 5432.
install_postgres() {
    if [ ! -e /etc/postgresql-common/createcluster.conf ]; then
        apt_install postgresql-common
        as_root sed -i 's/^#* *create_main_cluster.*/create_main_cluster = false/' \
            /etc/postgresql-common/createcluster.conf
    fi
    apt_install "$1"
}

unpackers() {
    have unzip || apt_install unzip
    have xz || apt_install xz-utils
}

packages() {
    local missing=()
    [ -z "${WALPOST_TEST_PG_BIN:-}" ] || [ "$(default_postgres)" != 0 ] ||
        die "WALPOST_TEST_PG_BIN must name the directory with initdb and postgres"
    have cmake || missing+=(cmake)
    have c++ || missing+=(g++)
    have cc || missing+=(gcc)
    have make || missing+=(make)
    have perl || missing+=(perl)
    have pkg-config || missing+=(pkg-config)
    have curl || missing+=(curl)
    have openssl || missing+=(openssl)
    have setpriv || missing+=(util-linux)
    have mvn || [ -e "$cache/kafka-$kafka_version/complete" ] || missing+=(maven)
    if have apt-get; then
        # Optional elsewhere: without it the build compiles OpenSSL.
        [ -e /usr/include/openssl/ssl.h ] || missing+=(libssl-dev)
        if ! select_java; then
            update_apt
            missing+=("$(java_package jre)")
        fi
    else
        select_java || missing+=("openjdk-$oldest_java-jre-headless (or later)")
        [ "$(default_postgres)" != 0 ] ||
            missing+=("postgresql (13 or later with contrib modules; put initdb and postgres on PATH, or set WALPOST_TEST_PG_BIN)")
    fi
    if [ ${#missing[@]} != 0 ]; then
        apt_install "${missing[@]}"
        select_java || die "found no Java $oldest_java or later on PATH or in /usr/lib/jvm"
    fi
    [ "$(default_postgres)" != 0 ] || install_postgres postgresql
    # These come before the first download, after which the build's output would hide sudo's prompt.
    [ "$(default_postgres)" -ge "$quick_postgres" ] || unpackers
}

# fetch NAME FOLDER ARTIFACT...: the artifacts and all they depend on, as jars in FOLDER.
# `complete` is written last, so that an interrupted download is taken up again.
fetch() {
    local name=$1 folder=$2
    shift 2
    [ -e "$folder/complete" ] && return
    say "Maven: $name into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    jars "$folder" "$@" || die "Maven could not fetch $name"
    touch "$folder/complete"
}

# jars FOLDER ARTIFACT...: an artifact without a version gets it from the POM that $parent_pom names.
jars() {
    local folder=$1
    shift
    have mvn || apt_install maven
    {
        echo '<project><modelVersion>4.0.0</modelVersion>'
        local artifact group id version
        if [ -n "${parent_pom:-}" ]; then
            IFS=: read -r group id version <<<"$parent_pom"
            echo "<parent><groupId>$group</groupId><artifactId>$id</artifactId><version>$version</version><relativePath/></parent>"
        fi
        echo '<groupId>walpost</groupId><artifactId>jars</artifactId><version>1</version><dependencies>'
        for artifact in "$@"; do
            IFS=: read -r group id version <<<"$artifact"
            echo "<dependency><groupId>$group</groupId><artifactId>$id</artifactId>${version:+<version>$version</version>}</dependency>"
        done
        echo '</dependencies></project>'
    } >"$folder/pom.xml"
    mvn -q -B -Dstyle.color=never -f "$folder/pom.xml" dependency:copy-dependencies -DincludeScope=runtime \
        -DoutputDirectory="$folder/libs"
}

kafka() {
    fetch "Kafka $kafka_version" "$cache/kafka-$kafka_version" \
        "org.apache.kafka:kafka_2.13:$kafka_version" "org.apache.kafka:kafka-tools:$kafka_version"
}

torture_kafka() {
    local kafka_version=$torture_kafka_version
    kafka
}

# Kafka's own jars hold Connect already; Debezium is a folder of plugins beside them.
debezium() {
    fetch "Debezium $debezium_version" "$cache/debezium-$debezium_version" \
        "io.debezium:debezium-connector-postgres:$debezium_version"
}

previous_debezium() {
    local debezium_version=3.6.1.Final
    debezium
}

mirror_maker() {
    fetch "MirrorMaker $kafka_version" "$cache/mirror-maker-$kafka_version" \
        "org.apache.kafka:connect-mirror:$kafka_version" "org.apache.kafka:connect-runtime:$kafka_version" \
        org.slf4j:slf4j-simple:1.7.36
}

old_debezium() {
    local version
    fetch "Kafka Connect 3.7.2" "$cache/connect-3.7.2" org.apache.kafka:connect-runtime:3.7.2 \
        org.slf4j:slf4j-simple:1.7.36
    for version in 1.9.8.Final 2.7.4.Final; do
        fetch "Debezium $version" "$cache/debezium-$version" "io.debezium:debezium-connector-postgres:$version"
    done
    debian_postgres
    compgen -G '/usr/lib/postgresql/*/lib/decoderbufs.so' >/dev/null || apt_install postgresql-15-decoderbufs
}

# -DskipDefault turns off the extra repositories in Apicurio's POM.
registry() {
    local folder=$cache/apicurio-registry converter=$cache/apicurio-converter-$apicurio_converter_version
    driver avro pip3 'confluent-kafka[avro]==2.16.2'
    MAVEN_OPTS="${MAVEN_OPTS:-} -DskipDefault" fetch "Apicurio's converter" "$converter" \
        "io.apicurio:apicurio-registry-utils-converter:$apicurio_converter_version"
    rm -f "$converter"/libs/{connect,kafka-clients}-*.jar
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$apicurio_registry_version" ] && return
    say "Maven: Apicurio Registry $apicurio_registry_version into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    mvn -q -B -Dstyle.color=never -DskipDefault dependency:copy -DoutputDirectory="$folder" \
        -Dartifact="io.apicurio:apicurio-registry-app:$apicurio_registry_version:tar.gz:all" ||
        die "Maven could not fetch Apicurio Registry"
    tar -xzf "$folder"/*.tar.gz -C "$folder"
    rm "$folder"/*.tar.gz
    mv "$folder"/*-runner.jar "$folder/registry.jar"
    echo "$apicurio_registry_version" >"$folder/complete"
}

drivers_for_avro() { drivers_for_python "$@"; }

# The tests start their own; the distribution's is not to run.
pgbouncer() {
    [ -x /usr/sbin/pgbouncer ] && return
    apt_install pgbouncer
    if have systemctl; then as_root systemctl disable --now pgbouncer >/dev/null 2>&1 || true; fi
}

aws() {
    have pip3 || apt_install python3-pip
    jdk
    driver aws pip3 'moto[ssm]==5.2.7' flask flask-cors
    [ -e "$cache/drivers/aws/complete" ] || die "could not install moto"
}

drivers_for_aws() { drivers_for_python "$@"; }

# conda FOLDER PACKAGE...
conda() {
    local folder=$1
    shift
    have micromamba || die "install micromamba, or put the programs of $* into $folder/bin"
    say "conda-forge: $* into $folder"
    micromamba create --quiet --yes --prefix "$folder" --channel conda-forge "$@"
}

kubernetes() {
    local folder=$cache/kubernetes
    [ -x "$folder/bin/kube-apiserver" ] && [ -x "$folder/bin/etcd" ] && return
    conda "$folder" kubernetes-server=1.34.3 "etcd=$etcd_version"
}

book() {
    local folder=$cache/book
    [ "$("$folder/bin/mdbook" --version 2>/dev/null)" = "mdbook v$mdbook_version" ] &&
        [ "$("$folder/bin/lychee" --version 2>/dev/null)" = "lychee $lychee_version" ] && return
    conda "$folder" "mdbook=$mdbook_version" "lychee=$lychee_version"
}

# Maven's builds of Postgres have no tools besides initdb and pg_ctl.
debian_postgres() {
    [ -x /usr/lib/postgresql/15/bin/pg_controldata ] && return
    if have apt-get; then update_apt; fi
    apt-cache show postgresql-15 2>/dev/null | grep '^Version:' >/dev/null ||
        die "this target needs the package postgresql-15 of Debian 12; make dev, make demo and make test do not"
    install_postgres postgresql-15
}

patroni() {
    debian_postgres
    [ -x /usr/bin/python3 ] || apt_install python3
    [ -x "$cache/etcd/bin/etcdctl" ] || conda "$cache/etcd" "etcd=$etcd_version"
    driver patroni pip3 'patroni[etcd3]==4.1.5' 'psycopg[binary]==3.3.10'
}

# Patroni runs as the user of Postgres, who may not be able to read the Python that is first on PATH.
drivers_for_patroni() { pip3 --python /usr/bin/python3 install --target . "$@"; }

# Maven's server with conda-forge's tools. conda-forge's server cannot be copied to a directory that the
# user of Postgres may read, because it finds its data files by an absolute path.
pg_upgrade() {
    local folder=$cache/pg_upgrade version=${postgres_versions[17]} tool
    debian_postgres
    postgres 15
    ln -sf /usr/lib/postgresql/15/bin/{pg_controldata,pg_resetwal} "$cache/postgres-15/bin"
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$version" ] && return
    postgres 17
    rm -rf "$folder"
    mkdir -p "$folder"
    cp -a "$cache"/postgres-17/{bin,lib,share} "$folder"
    conda "$folder/tools" "postgresql=${version%.*}"
    for tool in pg_upgrade pg_controldata pg_resetwal pg_dump pg_dumpall pg_restore psql vacuumdb; do
        ln -s "../tools/bin/$tool" "$folder/bin/$tool"
    done
    echo "$version" >"$folder/complete"
}

postgis() {
    debian_postgres
    [ -e /usr/share/postgresql/15/extension/postgis.control ] ||
        apt_install postgresql-15-postgis-3 postgresql-15-postgis-3-scripts
}

maintenance() {
    local extensions=/usr/share/postgresql/15/extension
    debian_postgres
    [ -e "$extensions/pg_partman.control" ] && [ -e "$extensions/pg_repack.control" ] && return
    apt_install postgresql-15-partman postgresql-15-repack
}

# Maven's server with conda-forge's extension, which Debian 12 lacks.
pgvector() {
    local folder=$cache/pgvector version=${postgres_versions[17]}
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$version" ] && return
    postgres 17
    rm -rf "$folder"
    mkdir -p "$folder"
    cp -a "$cache"/postgres-17/{bin,lib,share} "$folder"
    conda "$folder/package" pgvector=0.8.1 "libpq=${version%%.*}"
    cp "$folder/package/lib/vector.so" "$folder/lib/postgresql"
    cp "$folder"/package/share/extension/vector* "$folder/share/postgresql/extension"
    rm -rf "$folder/package"
    echo "$version" >"$folder/complete"
}

valgrind() {
    type -P valgrind >/dev/null || apt_install valgrind
}

pngquant() {
    type -P pngquant >/dev/null || apt_install pngquant
}

faketime() {
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null || apt_install libfaketime
}

debian() {
    local folder=$cache/debian suite=bookworm
    have systemd-nspawn || apt_install systemd-container
    have mmdebstrap || apt_install mmdebstrap
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$suite" ] && return
    say "apt: Debian $suite into $folder"
    as_root rm -rf "$folder"
    mkdir -p "$folder"
    as_root mmdebstrap --quiet --variant=minbase --include=systemd-sysv "$suite" "$folder/root"
    echo "$suite" >"$folder/complete"
}

# Unpacked and not installed: the package would start a service, and bring a web page's libraries.
prometheus() {
    local folder=$cache/prometheus
    [ -e "$folder/complete" ] && return
    have apt-get || die "apt-get not found; put prometheus and promtool into $folder/usr/bin, and an empty file $folder/complete"
    say "apt: prometheus into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    (
        cd "$folder"
        apt-get download -qq prometheus 2>/dev/null || { update_apt && apt-get download -qq prometheus; }
        dpkg -x prometheus_*.deb .
        rm prometheus_*.deb
    )
    touch "$folder/complete"
}

browser() {
    have chromedriver || apt_install chromium chromium-driver fonts-liberation
    local folder=$cache/axe-core
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$axe_version" ] && return
    have mvn || apt_install maven
    have unzip || apt_install unzip
    say "Maven: axe-core $axe_version into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    # The checker is one script; its makers ship it in the jar for Selenium.
    mvn -q -B -Dstyle.color=never dependency:copy -DoutputDirectory="$folder" \
        -Dartifact="com.deque.html.axe-core:selenium:$axe_version" || die "Maven could not fetch axe-core"
    unzip -q -o "$folder"/*.jar axe.min.js -d "$folder"
    rm "$folder"/*.jar
    echo "$axe_version" >"$folder/complete"
}

# The programs of docs/inbox.md need them, and those that manage connectors as people's tools do. Java's
# for Postgres and Kafka come with Debezium.
drivers() {
    python_drivers
    driver node npm pg@8.23.1 kafkajs@2.2.4
    driver go go "github.com/jackc/pgx/v5@v$pgx_version" github.com/twmb/franz-go/pkg/kgo@v1.22.3
    driver partitioners go github.com/IBM/sarama@v1.62.0 github.com/segmentio/kafka-go@v0.4.51
    driver java javac org.sourcelab:kafka-connect-client:4.0.5
}

python_drivers() {
    have pip3 || apt_install python3-pip
    driver python pip3 'psycopg[binary]==3.3.10' confluent-kafka==2.16.2 kafka-connect-py==1.0.0
}

# For docs/publish-from-your-application.md and docs/orms.md. The Java sample uses Debezium's JDBC driver.
applications() {
    jdk
    debezium
    python_drivers
    driver pytest pip3 pytest==8.4.2
    driver orms pip3 SQLAlchemy==2.1.10 alembic==1.20.1 Django==5.2.20
    driver pgx go "github.com/jackc/pgx/v5@v$pgx_version"
}

# For the Java samples of docs/orms.md.
spring() {
    local boot=org.springframework.boot
    jdk
    [ "$(java_major java)" -ge 25 ] || die "the samples for Spring Boot need JDK 25 or later on PATH"
    parent_pom=$boot:spring-boot-dependencies:$spring_boot_version \
        fetch "Spring Boot $spring_boot_version" "$cache/spring-boot-$spring_boot_version" \
        "$boot":spring-boot-starter-{data-jpa,flyway,jackson,kafka} org.flywaydb:flyway-database-postgresql org.postgresql:postgresql
}

drivers_for_pytest() { drivers_for_python "$@"; }

drivers_for_orms() { drivers_for_python "$@"; }

drivers_for_pgx() { drivers_for_go "$@"; }

# driver NAME TOOL PACKAGE...
driver() {
    local language=$1 tool=$2 folder=$cache/drivers/$1
    shift 2
    have "$tool" || die "$tool not found; the $language tests need it on PATH"
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$*" ] && return
    say "$tool: $* into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    if (cd "$folder" && "drivers_for_$language" "$@") >"$folder/log" 2>&1; then
        echo "$*" >"$folder/complete"
    else
        die "$tool failed; see $folder/log"
    fi
}

drivers_for_partitioners() { drivers_for_go "$@"; }

drivers_for_compose() { GOBIN=$PWD go install "$@"; }

# The tests import few of the modules, and Python compiles those when it needs them.
drivers_for_python() { pip3 install --no-compile --target . "$@"; }

drivers_for_node() { npm install --prefix . "$@"; }

drivers_for_java() { jars "$PWD" "$@"; }

# Built at once, so that a test only has its own program to build.
drivers_for_go() {
    export GOCACHE=$PWD/cache GOMODCACHE=$PWD/modules GOFLAGS=-modcacherw
    go mod init drivers && go get "$@" && go build "${@%@*}"
}

# go_program NAME PACKAGE...: builds NAME.go of this directory.
go_program() {
    local name=$1 folder=$cache/$1 source=$here/$1.go
    shift
    have go || die "go not found; building $name needs it on PATH"
    cmp -s "$source" "$folder/main.go" && [ "$(cat "$folder/complete" 2>/dev/null)" = "$*" ] && return
    say "Go: $name into $folder"
    rm -rf "$folder"
    mkdir -p "$folder"
    cp "$source" "$folder/main.go"
    if (cd "$folder" && go mod init "$name" && go get "$@" &&
        go build -ldflags '-s -w' -o "$name" .) >"$folder/log" 2>&1; then
        echo "$*" >"$folder/complete"
    else
        die "go failed; see $folder/log"
    fi
}

collector() {
    go_program collector go.opentelemetry.io/collector/receiver/otlpreceiver@v0.166.0 \
        go.opentelemetry.io/collector/component/componenttest@v0.166.0
}

watermill() {
    go_program watermill github.com/ThreeDotsLabs/watermill@v1.5.3 \
        github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql@v4.1.2 \
        github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka@v3.0.6
}

wagtail() {
    driver wagtail pip3 wagtail==8.1.1 Django==5.2.20 'psycopg[binary]==3.3.10'
}

drivers_for_wagtail() { drivers_for_python "$@"; }

clickhouse() {
    driver clickhouse pip3 chdb==4.6.0 chdb-core==26.12.0
}

drivers_for_clickhouse() { drivers_for_python "$@"; }

# See tests/image/stand-ins. What checks the compose file comes with it.
image() {
    local folder=$cache/image-base base=(libc6 libgcc-s1 libssl3 ca-certificates tzdata)
    driver compose go "github.com/compose-spec/compose-go/v2/cmd@v$compose_go_version"
    have buildah || apt_install buildah
    [ "$(cat "$folder/complete" 2>/dev/null)" = "${base[*]}" ] && return
    have apt-get || die "apt-get not found; put Debian 12's .deb files of ${base[*]} into $folder, and these names into $folder/complete"
    update_apt
    rm -rf "$folder"
    mkdir -p "$folder"
    (cd "$folder" && apt-get download -qq -o APT::Sandbox::User=root "${base[@]}")
    echo "${base[*]}" >"$folder/complete"
}

helm() {
    driver helm go "helm-binary==$helm_version" "kubernetes-validate==$kubernetes_validate_version" \
        "github.com/prometheus-operator/prometheus-operator@v$prometheus_operator_version"
}

# The operator's module has the schemas of its resources.
drivers_for_helm() {
    local operator
    pip3 install --target python "$1" "$2" && cp python/bin/helm . &&
        operator=$(go mod download -json "$3" | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p') &&
        cp "$operator"/jsonnet/prometheus-operator/{servicemonitors,prometheusrules}-crd.json .
}

zig() {
    have pip3 || apt_install python3-pip
    driver zig pip3 "ziglang==$zig_version" "cargo-zigbuild==$zigbuild_version"
    [ -e "$cache/drivers/zig/complete" ] || die "could not install zig, which releases require"
    ! have rustup || rustup --quiet target add {x86_64,aarch64}-unknown-linux-gnu
}

drivers_for_zig() { drivers_for_python "$@"; }

postgres() {
    local major=$1 version machine work
    version=${postgres_versions[$major]:-}
    [ -n "$version" ] || die "unsupported Postgres version $major; supported: ${!postgres_versions[*]}"
    local folder=$cache/postgres-$major
    [ "$(cat "$folder/complete" 2>/dev/null)" = "$version" ] && return
    case $(uname -m) in
        x86_64) machine=amd64 ;;
        aarch64) machine=arm64v8 ;;
        *) die "no Postgres $major binaries for $(uname -m)" ;;
    esac
    have mvn || apt_install maven
    unpackers
    say "Maven: Postgres $version into $folder"
    work=$(mktemp -d)
    mvn -q -B -Dstyle.color=never dependency:copy -DoutputDirectory="$work" -Dartifact="io.zonky.test.postgres:embedded-postgres-binaries-linux-$machine:$version" ||
        die "Maven could not fetch Postgres $version"
    rm -rf "$folder"
    mkdir -p "$folder"
    unzip -q -o "$work"/*.jar '*.txz' -d "$work"
    tar -xJf "$work"/*.txz -C "$folder"
    rm -rf "$work"
    echo "$version" >"$folder/complete"
}

# Maven's builds lack these tools. Debian's work with servers up to its own version.
dump_tools() {
    [ "$1" -le 15 ] || return 0
    debian_postgres
    ln -sf /usr/lib/postgresql/15/bin/{pg_dump,pg_restore} "$cache/postgres-$1/bin"
}

mkdir -p "$cache"
packages
kafka
for major in $(newer_postgres "$(default_postgres)"); do
    postgres "$major"
done
for part in "$@"; do
    case $part in
        debezium | pgbouncer | faketime | valgrind | prometheus | debian | drivers | collector | browser | image | helm | zig) "$part" ;;
        previous_debezium | old_debezium | mirror_maker | aws | kubernetes | patroni | pg_upgrade | postgis | maintenance | pgvector) "$part" ;;
        book | pngquant | registry | watermill | wagtail | clickhouse | torture_kafka | applications | python_drivers | spring) "$part" ;;
        kafka-[0-9]*) kafka_version=${part#kafka-} kafka ;;
        [0-9]*) postgres "$part"; dump_tools "$part" ;;
        *) die "unknown component $part; choose from torture_kafka, debezium, previous_debezium, old_debezium, mirror_maker, registry, aws, kubernetes, patroni, pg_upgrade, postgis, maintenance, pgvector, pgbouncer, faketime, valgrind, prometheus, debian, drivers, python_drivers, applications, spring, collector, watermill, wagtail, clickhouse, browser, image, helm, zig, book, pngquant, kafka-VERSION, and versions of Postgres" ;;
    esac
done
