//! Targets for `koios import` and `koios compare`: their files, the responses of servers, and the parts that a node takes.

use koios_chunk::varint::put_uvarint;
use koios_chunk::{ChunkPacker, IntHistogram, StoredValue, pack_buckets};
use koios_import_export::Selection;
use koios_import_export::compare::answer::Answer;
use koios_import_export::compare::query_file::QueryFile;
use koios_import_export::compare::{CompareOptions, Times};
use koios_import_export::source::victoria_metrics::parse_line;
use koios_import_export::text::{FileOptions, TextReader};
use koios_model::Labels;
use koios_remote_api::WriteLimits;
use koios_remote_api::read::ChunkedResponseWriter;

use crate::texts::bytes;

const NOW_MS: i64 = 1_800_000_000_000;

pub fn text_seeds() -> Vec<Vec<u8>> {
    let text = "# TYPE h histogram\r\nh_bucket{le=\"1\",\"é\"=\"\\\"\"} 1 1.5 # {id=\"x\"} 0.5\nm NaN -7\nm 1e3 1700000000\n# EOF\n";
    let dump = "{__name__=\"m\", a=\"\\xff\"} 1 1000\n{__name__=\"m\"} {count:1, sum:2} 2000\n";
    let table = "Title\nDate;Time;shop;m\n13/01/2026;1:00 PM +01;\"a\n\"\"b\";1.234,5\n46000,5;;é;(7)\n";
    // One block that is stored as it is, and the checksum and length of its text.
    let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x01\x0c\0\xf3\xffm 1 1\n# EOF\n\xa5\x78\x60\x72\x0c\0\0\0";
    vec![
        text.into(),
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        gzip.to_vec(),
        dump.into(),
        table.into(),
    ]
}

pub fn text(input: &[u8]) -> bool {
    let (selection, options) = (Selection::default(), FileOptions::default());
    let mut reader = TextReader::new(&selection, &options, WriteLimits::default(), NOW_MS, usize::MAX);
    let read = reader.read("f", input, |_| {});
    read.is_ok() && reader.finish().is_ok()
}

/// The message of one frame. The target adds length and checksum, which would otherwise stop every change.
pub fn part_seeds() -> Vec<Vec<u8>> {
    let (positive_spans, positive) = pack_buckets([(0, 1), (3, 2)]);
    let histogram = IntHistogram { count: 3, positive_spans, positive, ..IntHistogram::default() };
    let values = [
        StoredValue::Float(1.5),
        StoredValue::FloatHistogram(histogram.to_float()),
        StoredValue::Histogram(histogram),
    ];
    let message = |value: &StoredValue| {
        let (mut packer, mut frame) = (ChunkPacker::new(2), Vec::new());
        (0..3).for_each(|n| packer.push(n * 1000, value));
        ChunkedResponseWriter::default().put(
            &mut frame,
            0,
            &Labels::from_pairs([("__name__", "m")]),
            &packer.finish(),
        );
        frame.split_off(frame.iter().take_while(|byte| **byte > 127).count() + 5)
    };
    values.iter().map(message).collect()
}

pub fn part(input: &[u8]) -> bool {
    let mut frame = Vec::new();
    put_uvarint(&mut frame, input.len() as u64);
    frame.extend(koios_block::crc32c(input).to_be_bytes());
    frame.extend(input);
    let decode =
        |body| koios_remote_api::import::decode_part(body, &WriteLimits::default(), None, NOW_MS).is_ok();
    decode(input) | decode(&frame)
}

pub fn response_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        r#"{"metric":{"__name__":"m","a":"\u003c"},"values":[1.5,null,+Inf,"-Infinity"],"timestamps":[1,2,4,3]}"#,
        r#"{"warnings":["w"],"data":{"resultType":"matrix","result":[{"metric":{"a":"b"},"values":[[1.5,"NaN"]],"histograms":[[2,{"count":"1","sum":"2","buckets":[[0,"1","2","1"]]}]]}]}}"#,
        r#"{"data":{"resultType":"scalar","result":[1,"2"]}}"#,
    ])
}

pub fn response(input: &[u8]) -> bool {
    let other = Answer::parse(&response_seeds()[1], &[]).expect("BUG: a seed is valid");
    let compared = Answer::parse(input, &[]).map(|answer| answer.differences(&other, 1e-9));
    parse_line(&String::from_utf8_lossy(input)).is_some() | compared.is_ok()
}

pub fn query_file_seeds() -> Vec<Vec<u8>> {
    bytes(&[
        "groups:\n- name: g\n  rules:\n  - &a {record: r, expr: up}\n  - *a\n---\n",
        r#"{"params":{"query":"up","start":"2026-01-01T00:00:00.000Z","end":"2026-01-01T01:00:00+01:30","step":15}}"#,
        r#"{"templating":{"list":[{"name":"a","type":"custom","query":"k : 1m,b\\,c","multi":true},{"name":"b","type":"query","query":"label_values(x{a=\"$a\"}, l)","includeAll":true}]},"panels":[{"repeat":"b","datasource":"${d}","targets":[{"expr":"x{l=~\"${b:regex}[[a]]é$\"}[$__rate_interval]","interval":">10s"}]}]}"#,
    ])
}

pub fn query_file(input: &[u8]) -> bool {
    let options = CompareOptions {
        times: Times { start: NOW_MS - 3_600_000, end: NOW_MS, step: 15_000 },
        moves_logged_queries: true,
        scrape_interval_ms: 15_000,
        variables: Vec::new(),
        ignored_labels: Vec::new(),
        tolerance: 0.0,
    };
    let label_values = async |label: &str, selector: &str| Ok(vec![label.to_owned(), selector.to_owned()]);
    let queries = |file: QueryFile| futures::executor::block_on(file.queries(&options, label_values));
    QueryFile::read("f", input).and_then(queries).is_ok()
}
