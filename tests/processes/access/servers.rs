//! Debian's database and directory servers, each with a folder and a port of its own.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::ports;
use crate::programs::{installed, output_of, run};
use crate::time::until;

/// The password of the account that a node uses.
pub(super) const PASSWORD: &str = "back-end secret";

/// The user that servers run as when the tests run as root, which PostgreSQL refuses.
const NOBODY: u32 = 65_534;

/// A running server. Dropping it ends it.
pub(super) struct Server {
    pub(super) addr: SocketAddr,
    dir: TempDir,
    child: Option<Child>,
}

impl Server {
    /// PostgreSQL with the user `verge`, after `sql` has run in the database `postgres`.
    pub(super) fn postgres(sql: &str) -> Self {
        let versions = fs::read_dir("/usr/lib/postgresql").expect("run `make test-deps`");
        let bin = versions.map(|entry| entry.unwrap().path()).max().unwrap().join("bin");
        let mut this = Self::new();
        fs::write(this.path("password"), PASSWORD).unwrap();
        let init = ["-D", "data", "-U", "verge", "-A", "scram-sha-256", "--pwfile=password", "-N"];
        output_of(this.command(&bin.join("initdb")).args(init).args(["-E", "UTF8", "--no-locale"]));
        let port = this.addr.port().to_string();
        let options = ["-D", "data", "-h", "127.0.0.1", "-p", &port, "-k", "", "-F"];
        this.start(&bin.join("postgres"), &options);
        let psql = |sql: &str| {
            let mut psql = Command::new(bin.join("psql"));
            psql.args(["-h", "127.0.0.1", "-p", &port, "-U", "verge", "postgres", "-c", sql]);
            run(psql.env("PGPASSWORD", PASSWORD))
        };
        until("PostgreSQL serves", || psql("SELECT 1").status.success());
        let done = psql(sql);
        assert!(done.status.success(), "{done:?}");
        this
    }

    /// MariaDB with the user `verge`, after `sql` has run in the database `mqtt`.
    pub(super) fn mariadb(sql: &str) -> Self {
        let mut this = Self::new();
        let data = format!("--datadir={}", this.path("data").display());
        let common = ["--no-defaults", &data, "--innodb-log-file-size=4M"];
        let mut install = this.command(Path::new("/usr/bin/mariadb-install-db"));
        output_of(install.args(common).args(["--auth-root-authentication-method=normal"]));
        let port = format!("--port={}", this.addr.port());
        let socket = format!("--socket={}", this.path("socket").display());
        let options = [&common[..], &[&port, &socket, "--bind-address=127.0.0.1"]].concat();
        this.start(Path::new("/usr/sbin/mariadbd"), &options);
        let sql = format!(
            "CREATE DATABASE mqtt; CREATE USER verge@localhost IDENTIFIED BY '{PASSWORD}'; \
             GRANT SELECT ON mqtt.* TO verge@localhost; USE mqtt; {sql}"
        );
        output_of(installed("mariadb").args(["--no-defaults", &socket, "-uroot", "-e", &sql]));
        this
    }

    /// Redis with a password, after these commands.
    pub(super) fn redis(commands: &[&[&str]]) -> Self {
        let mut this = Self::new();
        let port = this.addr.port().to_string();
        let options = ["--bind", "127.0.0.1", "--port", &port, "--requirepass", PASSWORD];
        this.start(Path::new("/usr/bin/redis-server"), &options);
        for command in commands {
            let mut cli = installed("redis-cli");
            output_of(cli.args(["-e", "-p", &port]).args(*command).env("REDISCLI_AUTH", PASSWORD));
        }
        this
    }

    /// OpenLDAP with the administrator `cn=admin,dc=fleet`, and these entries below `dc=fleet`.
    pub(super) fn openldap(ldif: &str) -> Self {
        let mut this = Self::new();
        let schemas =
            ["core", "cosine"].map(|it| format!("include /etc/ldap/schema/{it}.schema\n"));
        let config = format!(
            "{}modulepath /usr/lib/ldap\nmoduleload back_mdb\ndatabase mdb\nsuffix dc=fleet\n\
             rootdn cn=admin,dc=fleet\nrootpw \"{PASSWORD}\"\ndirectory {}\n",
            schemas.concat(),
            this.dir.path().display()
        );
        fs::write(this.path("slapd.conf"), config).unwrap();
        let root = "dn: dc=fleet\nobjectClass: domain\ndc: fleet\n\n";
        fs::write(this.path("entries.ldif"), [root, ldif].concat()).unwrap();
        let mut add = this.command(Path::new("/usr/sbin/slapadd"));
        output_of(add.args(["-f", "slapd.conf", "-l", "entries.ldif"]));
        let url = format!("ldap://{}", this.addr);
        this.start(Path::new("/usr/sbin/slapd"), &["-d", "0", "-f", "slapd.conf", "-h", &url]);
        this
    }

    /// Shuts the server down, and waits for that.
    pub(super) fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // PostgreSQL waits for its clients after SIGTERM, and MariaDB ignores SIGINT.
        let signal = if self.path("data/PG_VERSION").exists() { "INT" } else { "TERM" };
        run(Command::new("/bin/sh").args(["-c", &format!("kill -{signal} {}", child.id())]));
        let _ = child.wait();
    }

    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        Self { addr: ports::free(), dir, child: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: &Path) -> Command {
        assert!(program.is_file(), "{} is missing: run `make test-deps`", program.display());
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).env("TMPDIR", self.dir.path());
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn start(&mut self, program: &Path, args: &[&str]) {
        let log = fs::File::create(self.path("log")).unwrap();
        let mut command = self.command(program);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let (log, child) = (self.path("log"), self.child.insert(command.spawn().unwrap()));
        until("the server listens", || {
            assert!(child.try_wait().unwrap().is_none(), "{}", fs::read_to_string(&log).unwrap());
            TcpStream::connect(self.addr).is_ok()
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}
