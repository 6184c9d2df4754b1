//! Runs the transactions workload on SQLite. The node executes one SQL statement for each line that a client sends, so the
//! statements of concurrent clients interleave.

use std::time::Duration;

use eraft_testbed::workloads::{ListAppend, MicroOp, RwRegister, TransactionSettings, Transactions};
use eraft_testbed::{Client, Error, Node, Rejected, Sim, Test, oracles};
use rusqlite::{Connection, ErrorCode, OptionalExtension};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const PORT: u16 = 7000;
/// The response to a statement that needs another connection's lock.
const BUSY: &str = "busy";

fn open(node: &Node) -> rusqlite::Result<Connection> {
    let connection = Connection::open(node.data_dir().join("db"))?;
    // All connections share one thread, so none may wait for a lock.
    connection.busy_timeout(Duration::ZERO)?;
    connection.execute_batch("pragma synchronous = full; pragma wal_autocheckpoint = 20")?;
    Ok(connection)
}

/// Responds to each statement with the text in its first row, if any. Closing the stream rolls back an open transaction.
async fn session(node: &Node, mut stream: TcpStream) -> rusqlite::Result<()> {
    let (connection, (input, mut output)) = (open(node)?, stream.split());
    let mut statements = BufReader::new(input);
    let mut statement = String::new();
    while statements.read_line(&mut statement).await.is_ok() && statement.ends_with('\n') {
        let response = match connection.query_row(&statement, [], |row| row.get::<_, String>(0)).optional() {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => BUSY.to_owned(),
            row => row?.unwrap_or_default(),
        };
        if output.write_all(format!("{response}\n").as_bytes()).await.is_err() {
            break;
        }
        statement.clear();
    }
    Ok(())
}

async fn server(node: Node) -> Result<(), Error> {
    // While this connection is open, closing another one does not delete the write-ahead log.
    let first = open(&node)?;
    first.execute_batch(
        "pragma journal_mode = wal; create table if not exists items(key integer primary key, value text)",
    )?;
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    loop {
        let (node, (stream, _)) = (node.clone(), listener.accept().await?);
        tokio::spawn(async move { session(&node, stream).await.expect("SQLite executes every statement") });
    }
}

/// Sends a statement. A busy database aborts a transaction, whose earlier statements are then rolled back.
async fn execute(stream: &mut BufReader<TcpStream>, statement: &str) -> Result<String, Error> {
    let mut response = String::new();
    stream.write_all(format!("{statement}\n").as_bytes()).await?;
    stream.read_line(&mut response).await?;
    match response.strip_suffix('\n').ok_or("the connection was closed")? {
        BUSY => Err(Rejected.into()),
        text => Ok(text.to_owned()),
    }
}

async fn transact(
    endpoint: String,
    mut ops: Vec<MicroOp>,
    has_lists: bool,
    begins: bool,
) -> Result<Vec<MicroOp>, Error> {
    let stream = &mut BufReader::new(TcpStream::connect(endpoint).await.map_err(|_| Rejected)?);
    if begins {
        execute(stream, "begin").await?;
    }
    for op in &mut ops {
        let upsert = |key, text, new| {
            format!("insert into items values({key}, '{text} ') on conflict do update set value = {new}")
        };
        match *op {
            MicroOp::Append(key, element) => {
                drop(execute(stream, &upsert(key, element, "value || excluded.value")).await?)
            }
            MicroOp::Write(key, value) => drop(execute(stream, &upsert(key, value, "excluded.value")).await?),
            MicroOp::Read(key, _) => {
                let text = execute(stream, &format!("select value from items where key = {key}")).await?;
                let list = text.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
                *op = if has_lists {
                    MicroOp::ReadList(key, list)
                } else {
                    MicroOp::Read(key, list.first().copied())
                };
            }
            _ => unreachable!("the workload requests only reads and writes"),
        }
    }
    if begins {
        execute(stream, "commit").await?;
    }
    Ok(ops)
}

fn test<S: TransactionSettings>(name: &str, begins: bool) -> Test {
    let has_lists = S::workload() == ListAppend::workload();
    let client = move |client: Client<Transactions<S>>| {
        client.run(async move |call| transact(call.endpoint(PORT), call.op, has_lists, begins).await)
    };
    let sim = Sim::tokio(name).nodes(1, server).clients(3, client).operations(120);
    let sim = sim.faults(["node.crash", "node.crash_at_sync"]).fault_phase(Duration::from_millis(1_500));
    sim.check(oracles::recovers_within(Duration::from_secs(3))).into()
}

/// The tests whose names end in `-autocommit` omit `BEGIN` and `COMMIT`, and must fail.
pub fn tests() -> [Test; 4] {
    [
        test::<ListAppend>("sqlite-lists", true),
        test::<ListAppend>("sqlite-lists-autocommit", false),
        test::<RwRegister>("sqlite-registers", true),
        test::<RwRegister>("sqlite-registers-autocommit", false),
    ]
}
