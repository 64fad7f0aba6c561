//! The MongoDB sink, against a real server.

use std::process::Command;

use serde_json::json;

use super::contract::{Subject, contract, lines};
use crate::programs::output_of;
use crate::python::python_with;
use crate::servers::{PASSWORD, Server};
use crate::site::Site;

/// Runs Python with the database as `db`. Without `account` it uses the exception for localhost.
fn python(server: &Server, account: &str, code: &str) -> String {
    let head = format!(
        "import json, pymongo\ndb = pymongo.MongoClient('{}', {account}).fleet",
        server.addr
    );
    output_of(Command::new(python_with("pymongo==4.20.3")).args(["-c", &format!("{head}\n{code}")]))
}

fn as_user(server: &Server, code: &str) -> String {
    python(server, &format!("username='verge', password='{PASSWORD}'"), code)
}

#[test]
#[ignore = "needs MongoDB: make interop"]
fn sink() {
    let (site, server) = (Site::new(), Server::mongodb());
    python(
        &server,
        "",
        &format!(
            "db.client.admin.command('createUser', 'verge', pwd='{PASSWORD}', roles=['root'])"
        ),
    );
    as_user(&server, "db.create_collection('t', validator={'n': {'$type': 'long'}})");
    let url = format!("mongodb://verge@{}/fleet?authSource=admin", server.addr);
    let config = format!("type = 'mongodb'\nurl = '{url}'\nsecret_env = 'SECRET'\ntable = 't'");
    let read =
        |server: &Server| lines(&as_user(server, "for row in db.t.find(): print(json.dumps(row))"));
    contract(&site, Subject::sink(server, config, json!({"n": "many"}), read));
}
