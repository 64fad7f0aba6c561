//! Database and directory servers, each with a folder and a port of its own.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::certificates::Certificates;
use crate::ports;
use crate::programs::{installed, located, output_of, run, servers_dir};
use crate::time::{SOON, until, within};

/// The password of the account that a node uses.
pub(crate) const PASSWORD: &str = "back-end secret";

/// The user that PostgreSQL runs as when the tests run as root, which it refuses.
const NOBODY: u32 = 65_534;

/// A running server. Dropping it ends it.
pub(crate) struct Server {
    pub(crate) addr: SocketAddr,
    dir: TempDir,
    child: Option<Child>,
    /// Whether it runs as [`NOBODY`].
    drops_root: bool,
    /// The program and its arguments.
    started_as: (PathBuf, Vec<String>),
}

impl Server {
    /// PostgreSQL with the user `verge`, after `sql` has run in the database `postgres`.
    pub(crate) fn postgres(sql: &str) -> Self {
        let mut this = Self::new();
        fs::write(this.path("password"), PASSWORD).unwrap();
        let mut bin = located("postgres").canonicalize().unwrap().with_file_name("");
        if rustix::process::geteuid().is_root() {
            this.drops_root = true;
            let unpacked = servers_dir().join("postgresql");
            if unpacked.join("bin/postgres").is_file() {
                // A copy, because that user may not read the build folder.
                output_of(installed("cp").arg("-a").arg(unpacked).arg(this.dir.path()));
                bin = this.path("postgresql/bin");
            }
            for path in [this.dir.path(), &this.path("password")] {
                std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
            }
        }
        let init = ["-D", "data", "-U", "verge", "-A", "scram-sha-256", "--pwfile=password", "-N"];
        output_of(this.command(&bin.join("initdb")).args(init).args(["-E", "UTF8", "--no-locale"]));
        let port = this.addr.port().to_string();
        let options = ["-D", "data", "-h", "127.0.0.1", "-p", &port, "-k", "", "-F"];
        this.start(&bin.join("postgres"), &options);
        until("PostgreSQL serves", || run(&mut this.psql("SELECT 1")).status.success());
        output_of(&mut this.psql(sql));
        this
    }

    /// MariaDB with the user `verge`, after `sql` has run in the database `mqtt`.
    pub(crate) fn mariadb(sql: &str) -> Self {
        let mut this = Self::new();
        let data = format!("--datadir={}", this.path("data").display());
        let common = ["--no-defaults", &data, "--innodb-log-file-size=4M"];
        let mut install = this.command(&located("mariadb-install-db"));
        output_of(install.args(common).args(["--auth-root-authentication-method=normal"]));
        let port = format!("--port={}", this.addr.port());
        let socket = format!("--socket={}", this.path("socket").display());
        // It runs as root only when told to, and ignores `--user` for anyone else.
        let options =
            [&common[..], &[&port, &socket, "--bind-address=127.0.0.1", "--user=root"]].concat();
        this.start(&located("mariadbd"), &options);
        let sql = format!(
            "CREATE DATABASE mqtt; CREATE USER verge@localhost IDENTIFIED BY '{PASSWORD}'; \
             GRANT ALL ON mqtt.* TO verge@localhost; USE mqtt; {sql}"
        );
        output_of(&mut this.mariadb_client(&sql));
        this
    }

    /// Redis with a password, after these commands.
    pub(crate) fn redis(commands: &[&[&str]]) -> Self {
        let mut this = Self::new();
        let port = this.addr.port().to_string();
        let options = [
            "--bind",
            "127.0.0.1",
            "--port",
            &port,
            "--requirepass",
            PASSWORD,
            "--appendonly",
            "yes",
        ];
        this.start(&located("redis-server"), &options);
        for command in commands {
            output_of(&mut this.redis_cli(command));
        }
        this
    }

    /// OpenLDAP with the administrator `cn=admin,dc=fleet`, and these entries below `dc=fleet`.
    pub(crate) fn openldap(ldif: &str) -> Self {
        let mut this = Self::new();
        let unpacked = servers_dir().join("slapd/root");
        let prefix = if unpacked.is_dir() { unpacked.to_str().unwrap() } else { "" };
        let schemas = ["core", "cosine"]
            .map(|it| format!("include \"{prefix}/etc/ldap/schema/{it}.schema\"\n"));
        let config = format!(
            "{}modulepath \"{prefix}/usr/lib/ldap\"\nmoduleload back_mdb\n\
             database mdb\nsuffix dc=fleet\n\
             rootdn cn=admin,dc=fleet\nrootpw \"{PASSWORD}\"\ndirectory {}\n",
            schemas.concat(),
            this.dir.path().display()
        );
        fs::write(this.path("slapd.conf"), config).unwrap();
        let root = "dn: dc=fleet\nobjectClass: domain\ndc: fleet\n\n";
        fs::write(this.path("entries.ldif"), [root, ldif].concat()).unwrap();
        let mut add = this.command(&located("slapadd"));
        output_of(add.args(["-f", "slapd.conf", "-l", "entries.ldif"]));
        let url = format!("ldap://{}", this.addr);
        this.start(&located("slapd"), &["-d", "0", "-f", "slapd.conf", "-h", &url]);
        this
    }

    /// ClickHouse, over HTTP.
    pub(crate) fn clickhouse() -> Self {
        let mut this = Self::new();
        let config = format!(
            "<yandex><listen_host>127.0.0.1</listen_host><http_port>{}</http_port><path>./</path>\
             <mark_cache_size>5368709120</mark_cache_size><users_config>config.xml</users_config>\
             <logger><console>1</console><level>warning</level></logger>\
             <timezone>UTC</timezone><profiles><default/></profiles><quotas><default/></quotas>\
             <users><default><password>{PASSWORD}</password><networks><ip>127.0.0.1</ip></networks>\
             <profile>default</profile><quota>default</quota></default></users></yandex>",
            this.addr.port()
        );
        fs::write(this.path("config.xml"), config).unwrap();
        this.start(&located("clickhouse-server"), &["--config-file=config.xml"]);
        this
    }

    /// InfluxDB 1, without accounts.
    pub(crate) fn influxdb() -> Self {
        let mut this = Self::new();
        let config = format!(
            "reporting-enabled = false\nbind-address = '{}'\n[meta]\ndir = 'meta'\n\
             [data]\ndir = 'data'\nwal-dir = 'wal'\n[http]\nbind-address = '{}'\n",
            ports::free(),
            this.addr
        );
        fs::write(this.path("influx.conf"), config).unwrap();
        this.start(&located("influxd"), &["-config", "influx.conf"]);
        this
    }

    /// MongoDB without a replica set, which asks for a password once it has a user.
    pub(crate) fn mongodb() -> Self {
        let mut this = Self::new();
        let port = this.addr.port().to_string();
        let options = [
            "--dbpath",
            ".",
            "--bind_ip",
            "127.0.0.1",
            "--port",
            &port,
            "--nounixsocket",
            "--auth",
        ];
        this.start(&located("mongod"), &options);
        this
    }

    /// Mosquitto with persistent sessions, and packets of up to 10,000 bytes.
    pub(crate) fn mosquitto() -> Self {
        let mut this = Self::new();
        let config = format!(
            "listener {} 127.0.0.1\nallow_anonymous true\nuser root\npersistence true\n\
             max_queued_messages 0\nmax_packet_size 10000\nset_tcp_nodelay true\n",
            this.addr.port()
        );
        fs::write(this.path("mosquitto.conf"), config).unwrap();
        this.start(&located("mosquitto"), &["-c", "mosquitto.conf"]);
        this
    }

    /// An imitation of an operator's HTTP service.
    pub(crate) fn webhook() -> Self {
        let mut this = Self::new();
        let port = this.addr.port().to_string();
        this.start(&located("python3"), &["-c", include_str!("webhook_server.py"), &port]);
        this
    }

    /// A cluster of Apache Kafka, each server a broker and a controller.
    pub(crate) fn apache_kafka(count: usize) -> Vec<Self> {
        let jars = servers_dir().with_file_name("kafka").join("*").display().to_string();
        let java = ["-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", &jars];
        let controllers: Vec<_> = (0..count).map(|_| ports::free()).collect();
        let voters: Vec<_> =
            controllers.iter().enumerate().map(|(id, at)| format!("{id}@{at}")).collect();
        let broker = |(id, controller)| {
            let (mut this, in_sync) = (Self::new(), count / 2 + 1);
            let config = format!(
                "process.roles=broker,controller\nnode.id={id}\ncontroller.quorum.voters={}\nlog.dirs=data\n\
                 listeners=PLAINTEXT://{},CONTROLLER://{controller}\ncontroller.listener.names=CONTROLLER\n\
                 default.replication.factor={count}\nmin.insync.replicas={in_sync}\n\
                 offsets.topic.replication.factor={count}\noffsets.topic.num.partitions=1\n\
                 transaction.state.log.replication.factor={count}\ntransaction.state.log.min.isr={in_sync}\n\
                 transaction.state.log.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n\
                 auto.create.topics.enable=false\nbroker.session.timeout.ms=4000\nbroker.heartbeat.interval.ms=1000\n",
                voters.join(","),
                this.addr
            );
            fs::write(this.path("server.properties"), config).unwrap();
            let format =
                "kafka.tools.StorageTool format -t q1Sh-9_ISia_zwGINzRvyQ -c server.properties";
            output_of(this.command(&located("java")).args(java).args(format.split(' ')));
            let args = java.into_iter().chain(["kafka.Kafka", "server.properties"]);
            this.started_as = (located("java"), args.map(str::to_owned).collect());
            this
        };
        let mut all: Vec<Self> = controllers.iter().enumerate().map(broker).collect();
        // None listens before most have started.
        std::thread::scope(|scope| {
            for it in &mut all {
                scope.spawn(|| it.start_again());
            }
        });
        all
    }

    /// A command that prints the values of a query, a line for each row.
    pub(crate) fn psql(&self, sql: &str) -> Command {
        let mut psql = Command::new(self.started_as.0.with_file_name("psql"));
        psql.args([
            "-h",
            "127.0.0.1",
            "-p",
            &self.addr.port().to_string(),
            "-U",
            "verge",
            "postgres",
        ]);
        psql.args(["-Atc", sql]).env("PGPASSWORD", PASSWORD);
        psql
    }

    /// The same for MariaDB.
    pub(crate) fn mariadb_client(&self, sql: &str) -> Command {
        let (mut client, socket) = (installed("mariadb"), self.path("socket"));
        client
            .args(["--no-defaults", "--default-character-set=utf8mb4", "-uroot", "-Nre", sql, "-S"])
            .arg(socket);
        client
    }

    /// A command that prints Redis's answer as JSON.
    pub(crate) fn redis_cli(&self, words: &[&str]) -> Command {
        let mut cli = installed("redis-cli");
        cli.args(["-e", "--json", "-p", &self.addr.port().to_string()])
            .args(words)
            .env("REDISCLI_AUTH", PASSWORD);
        cli
    }

    /// Restarts a database or directory so that it has this certificate.
    pub(crate) fn with_tls(mut self, certificates: &Certificates) -> Self {
        self.stop();
        let [cert, key] = [("server.crt", &certificates.cert), ("server.key", &certificates.key)]
            .map(|(name, from)| {
                fs::copy(from, self.path(name)).unwrap();
                if self.drops_root {
                    std::os::unix::fs::chown(self.path(name), Some(NOBODY), Some(NOBODY)).unwrap();
                }
                self.path(name).display().to_string()
            });
        let (port, config) = (self.addr.port(), self.path("slapd.conf"));
        let options = match self.started_as.0.file_name().unwrap().to_str().unwrap() {
            "postgres" => {
                fs::write(self.path("data/pg_hba.conf"), "hostssl all all all scram-sha-256\n")
                    .unwrap();
                format!("--ssl=on --ssl_cert_file={cert} --ssl_key_file={key}")
            }
            "mariadbd" => {
                format!("--ssl-cert={cert} --ssl-key={key} --require-secure-transport=ON")
            }
            "redis-server" => format!(
                "--port 0 --tls-port {port} --tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no"
            ),
            _ => {
                let tls = format!(
                    "TLSCertificateFile {cert}\nTLSCertificateKeyFile {key}\nsecurity tls=1\n"
                );
                fs::write(&config, tls + &fs::read_to_string(&config).unwrap()).unwrap();
                String::new()
            }
        };
        self.started_as.1.extend(options.split_whitespace().map(str::to_owned));
        self.start_again();
        self
    }

    /// Sends a signal to the server, and to its children, which serve PostgreSQL's clients.
    pub(crate) fn signal(&self, name: &str) {
        let Some(pid) = self.child.as_ref().map(Child::id) else { return };
        let parent = format!("\nPPid:\t{pid}\n");
        let all = fs::read_dir("/proc").unwrap().flatten();
        let children = all.filter(|it| {
            fs::read_to_string(it.path().join("status")).is_ok_and(|it| it.contains(&parent))
        });
        let children: Vec<_> = children.map(|it| it.file_name().into_string().unwrap()).collect();
        run(Command::new("/bin/sh")
            .args(["-c", &format!("kill -{name} {pid} {}", children.join(" "))]));
    }

    /// Ends the server with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).unwrap();
        }
    }

    /// Shuts the server down, and waits for that.
    pub(crate) fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // PostgreSQL waits for its clients after SIGTERM, and MariaDB ignores SIGINT.
        let signal = if self.path("data/PG_VERSION").exists() { "INT" } else { "TERM" };
        run(Command::new("/bin/sh").args(["-c", &format!("kill -{signal} {}", child.id())]));
        let _ = child.wait();
    }

    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            addr: ports::free(),
            dir,
            child: None,
            drops_root: false,
            started_as: <_>::default(),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).env("TMPDIR", self.dir.path());
        if self.drops_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn start(&mut self, program: &Path, args: &[&str]) {
        self.started_as = (program.to_owned(), args.iter().map(|arg| (*arg).to_owned()).collect());
        self.start_again();
    }

    /// Starts a stopped server on its data.
    pub(crate) fn start_again(&mut self) {
        let (program, args) = &self.started_as;
        let log = fs::File::create(self.path("log")).unwrap();
        let mut command = self.command(program);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let (log, child) = (self.path("log"), self.child.insert(command.spawn().unwrap()));
        // Several Java servers may start at once, on two cores.
        within(3 * SOON, "the server listens", || {
            assert!(child.try_wait().unwrap().is_none(), "{}", fs::read_to_string(&log).unwrap());
            TcpStream::connect(self.addr).ok()
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The last brokers of a cluster would wait for minutes for a controller.
        if self.started_as.0.ends_with("java") {
            self.kill();
        }
        self.signal("CONT");
        self.stop();
    }
}
