//! Series as Thanos Receive and older versions of Prometheus store them, through every reader: one with a value that is
//! not UTF-8, and one whose labels are not sorted. Neither may cost a sample of its own or of its neighbours.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use koios_cluster_tests::test_blocks::{START_MS, samples, served, serving, write_block_of};
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Node, NodeSpec, binary, scratch};
use koios_model::Labels;

const SAMPLES: i64 = 400;
/// What Koios' own writers get, and what takes its place in the bytes.
const INVALID: (&[u8], &[u8]) = (b"M~nchen", b"M\xfcnchen");
const SERIES: [&[(&str, &str)]; 3] = [
    &[("__name__", "visits"), ("city", "Berlin")],
    &[("__name__", "visits"), ("city", "M~nchen")],
    &[("__name__", "visits"), ("city", "Paris"), ("quarter", "west")],
];

fn replace(bytes: &mut [u8], (from, to): (&[u8], &[u8])) {
    while let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
        bytes[at..at + to.len()].copy_from_slice(to);
    }
}

fn crc32c(bytes: &[u8]) -> [u8; 4] {
    let bit = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    (!bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))).to_be_bytes()
}

/// Writes a block with `SERIES`. Returns its directory.
fn write_block(bucket: &Path, start: i64) -> PathBuf {
    let series = SERIES.map(|pairs| (Labels::from_pairs(pairs.iter().copied()), samples(SAMPLES, |_| 1.0)));
    write_block_of(bucket, (start, START_MS + 7_200_000), ("sidecar", &[("site", "eu")]), series);
    bucket.join(koios_model::BlockId::from_parts(start as u64, 42).to_string())
}

/// The format is that of Prometheus' index. All lengths and references here take one byte.
fn make_odd(block: &Path) {
    let mut index = std::fs::read(block.join("index")).unwrap();
    let table_of_contents = index[index.len() - 52..].to_vec();
    let offset = |n: usize| u64::from_be_bytes(table_of_contents[8 * n..][..8].try_into().unwrap()) as usize;
    let sign = |index: &mut [u8], start: usize, length: usize| {
        let crc = crc32c(&index[start..start + length]);
        index[start + length..][..4].copy_from_slice(&crc);
    };
    replace(&mut index, INVALID);
    for table in [offset(0), offset(5)] {
        let length = u32::from_be_bytes(index[table..][..4].try_into().unwrap());
        sign(&mut index, table + 4, length as usize);
    }
    let mut entry = offset(1).next_multiple_of(16);
    while index[entry + 1] != 3 {
        entry = (entry + 1 + usize::from(index[entry]) + 4).next_multiple_of(16);
    }
    index[entry + 4..entry + 8].rotate_left(2);
    let length = usize::from(index[entry]);
    sign(&mut index, entry + 1, length);
    std::fs::write(block.join("index"), index).unwrap();
}

/// A segment of Prometheus' WAL with one record of series and one of samples.
fn write_odd_wal(dir: &Path) {
    let mut series = vec![1];
    let mut points = [&[2][..], &1_u64.to_be_bytes(), &START_MS.to_be_bytes()].concat();
    for (reference, pairs) in (1_u64..).zip(SERIES) {
        series.extend(reference.to_be_bytes());
        series.push(pairs.len() as u8);
        for text in pairs.iter().rev().flat_map(|(name, value)| [name, value]) {
            series.push(text.len() as u8);
            series.extend(text.as_bytes());
        }
    }
    replace(&mut series, INVALID);
    for (k, reference) in (0..SAMPLES).flat_map(|k| (0..3).map(move |reference| (k, reference))) {
        for difference in [reference, k * 15_000] {
            prost::encoding::encode_varint(2 * difference as u64, &mut points);
        }
        points.extend(1_f64.to_be_bytes());
    }
    let framed = |record: Vec<u8>| {
        [&[1][..], &(record.len() as u16).to_be_bytes(), &crc32c(&record), &record].concat()
    };
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join("00000000"), [framed(series), framed(points)].concat()).unwrap();
}

/// Passes connections on to a server, and makes the series in its responses odd.
fn odd_proxy(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let pass_on = |mut from: TcpStream, mut to: TcpStream, is_response: bool| {
        std::thread::spawn(move || {
            let mut bytes = vec![0; 1 << 20];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                if is_response {
                    replace(&mut bytes[..length], INVALID);
                    replace(&mut bytes[..length], (b"quarter", b"Quarter"));
                }
                let _ = to.write_all(&bytes[..length]);
            }
            let _ = to.shutdown(Shutdown::Both);
        })
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(server) else { continue };
            pass_on(client.try_clone().unwrap(), server.try_clone().unwrap(), false);
            pass_on(server, client, true);
        }
    });
    address
}

/// Runs `koios` with the words of `line`, and with each flag of `buckets` set to its directory.
fn koios(dir: &Path, line: &str, buckets: &[(&str, &Path)]) {
    let config = |(flag, dir): &(&str, &Path)| {
        format!("{flag}={{type: FILESYSTEM, config: {{directory: {}}}}}", dir.display())
    };
    let mut command = Command::new(binary::koios());
    command.args(line.split(' ')).args(buckets.iter().map(config)).current_dir(dir).env("NO_PROXY", "*");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

async fn has_all_samples(node: Node, reader: &str) {
    println!("{reader}");
    node.ready().await;
    let count = |city: &str| {
        format!(
            "count(count_over_time(visits[2h]) == {SAMPLES} and on (city) label_replace(vector(1), 'city', `{city}`, '', ''))"
        )
    };
    let query = ["Berlin", r"M\xfcnchen", "Paris"].map(count).join(" + ");
    until_equal(3.0, async || node.api().number(&query, (START_MS / 1000 + 7000) as f64).await).await;
}

#[tokio::test]
async fn every_reader_takes_odd_series() {
    let root = scratch();
    let place = |name: &str| {
        std::fs::create_dir_all(root.path().join(name).join("bucket")).unwrap();
        (root.path().join(name), root.path().join(name).join("bucket"))
    };
    let node = |name: &str| serving(&place(name).0, &place(name).1, "query: {push_down: false}");
    let bucket = |name: &str| place(name).1;

    make_odd(&write_block(&bucket("block"), START_MS));
    let buckets = [("--objstore.config", &*bucket("block")), ("--objstore-to.config", &*bucket("copy"))];
    koios(root.path(), "bucket replicate --single-run", &buckets);
    for start in [START_MS - 1, START_MS] {
        make_odd(&write_block(&bucket("compacted"), start));
    }
    let compact = "bucket compact --once --consistency-delay=0s --delete-delay=0s";
    koios(root.path(), compact, &[("--objstore.config", &bucket("compacted"))]);
    assert_eq!(koios_block::list_blocks(&bucket("compacted")).unwrap().len(), 1);
    koios(root.path(), "bucket verify", &[("--objstore.config", &bucket("compacted"))]);
    for reader in ["block", "copy", "compacted"] {
        has_all_samples(node(reader).start(), reader).await;
    }

    let own = |name: &str| {
        let spec = NodeSpec::new(name, root.path()).config(&place("block").0.join("serving.yml"));
        spec.arg("--storage.tsdb.retention.time=100y").arg("--web.enable-admin-api")
    };
    let wal = own("wal");
    let taken_over = own("taken-over");
    write_odd_wal(&wal.dir.join("wal"));
    has_all_samples(wal.start(), "WAL").await;
    make_odd(&write_block(&taken_over.dir, START_MS));
    has_all_samples(taken_over.start(), "a block in the storage directory").await;

    write_block(&bucket("source"), START_MS);
    let source = node("source").start();
    served(&source, "count(visits)").await;
    let proxy = odd_proxy(SocketAddr::new(source.spec.http().ip(), source.spec.ports[1]));
    has_all_samples(node("asking").arg(format!("--endpoint={proxy}")).start(), "endpoint").await;
    let importer = own("importer").start();
    importer.ready().await;
    koios(root.path(), &format!("import grpc://{proxy} --url={}", importer.spec.http()), &[]);
    has_all_samples(importer, "import").await;
}
