//! The resolver against name servers on loopback that fail in every way.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, Record};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::JoinSet;

use crate::settings::ResolverSettings;
use crate::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Code(ResponseCode),
    Silence,
    Empty,
    Html,
    CutOff,
    OtherQuestion,
    Referral,
    /// The answer is truncated, and TCP does not work.
    NoTcp,
}

const FAULTS: [Fault; 9] = [
    Fault::Code(ResponseCode::ServFail),
    Fault::Code(ResponseCode::Refused),
    Fault::Code(ResponseCode::FormErr),
    Fault::Silence,
    Fault::Empty,
    Fault::Html,
    Fault::CutOff,
    Fault::OtherQuestion,
    Fault::Referral,
];

#[derive(Default)]
struct Zone {
    records: BTreeMap<String, Vec<RData>>,
    /// For questions whose name and type, as in `a.test. A`, contain the text.
    fault: Option<(&'static str, Fault)>,
    refuses_edns: bool,
}

impl Zone {
    fn answer(&self, bytes: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let request = Message::from_vec(bytes).unwrap();
        let (query, mut response) =
            (&request.queries[0], Message::response(request.metadata.id, OpCode::Query));
        response.add_query(query.clone()).metadata.authoritative = true;
        match self.records.get(&query.name().to_ascii()) {
            _ if self.refuses_edns && request.edns.is_some() => {
                response.metadata.response_code = ResponseCode::FormErr
            }
            None => response.metadata.response_code = ResponseCode::NXDomain,
            Some(all) => {
                let wanted = all.iter().filter(|data| data.record_type() == query.query_type());
                response.add_answers(
                    wanted.map(|data| Record::from_rdata(query.name().clone(), 0, data.clone())),
                );
            }
        }
        let question = format!("{} {}", query.name(), query.query_type());
        match self.fault.filter(|(part, _)| question.contains(part)).map(|(_, fault)| fault) {
            Some(Fault::Code(code)) => response.metadata.response_code = code,
            Some(Fault::Silence) => return None,
            Some(Fault::NoTcp) if !is_udp => return None,
            Some(Fault::Empty) => return Some(Vec::new()),
            Some(Fault::Html) => return Some(b"<html>Please log in</html>".to_vec()),
            Some(Fault::CutOff) => return Some(response.to_vec().unwrap().split_last()?.1.to_vec()),
            Some(Fault::OtherQuestion) => _ = response.queries[0].set_name(Name::root()),
            Some(Fault::Referral) => {
                (response.metadata.authoritative, response.metadata.response_code) =
                    (false, ResponseCode::NoError);
                response.answers.clear();
            }
            Some(Fault::NoTcp) | None => {}
        }
        let mut bytes = response.to_vec().unwrap();
        if is_udp && bytes.len() > request.max_payload().into() {
            bytes.truncate(100);
            bytes[2] |= 2;
        }
        Some(bytes)
    }
}

struct NameServer {
    address: SocketAddr,
    zone: Arc<Mutex<Zone>>,
    _tasks: JoinSet<()>,
}

fn srv(host: &str, port: u16) -> RData {
    RData::SRV(SRV::new(0, 0, port, Name::from_ascii(host).unwrap()))
}

impl NameServer {
    /// `web.test` has the hosts `one` and `two`. `some.test` needs EDNS, and `many.test` TCP.
    async fn start() -> Self {
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let ips = |texts: &[&str]| {
            Vec::from_iter(texts.iter().map(|ip| RData::from(ip.parse::<std::net::IpAddr>().unwrap())))
        };
        let records = [
            ("web.test.", vec![srv("one.test.", 1), srv("two.test.", 2), srv(".", 0)]),
            ("some.test.", (0..40).map(|port| srv("one.test.", port)).collect()),
            ("many.test.", (0..400).map(|port| srv("one.test.", port)).collect()),
            ("one.test.", ips(&["127.0.0.1", "::1"])),
            ("two.test.", ips(&["127.0.0.2"])),
        ];
        let records = records.into_iter().map(|(name, data)| (name.to_owned(), data)).collect();
        let zone = Arc::new(Mutex::new(Zone { records, ..Zone::default() }));
        let (address, mut tasks) = (udp.local_addr().unwrap(), JoinSet::new());
        let (of_udp, of_tcp) = (zone.clone(), zone.clone());
        tasks.spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = udp.recv_from(&mut buffer).await {
                let Some(answer) = of_udp.lock().answer(&buffer[..length], true) else { continue };
                udp.send_to(&answer, from).await.unwrap();
            }
        });
        tasks.spawn(async move {
            while let Ok((mut stream, _)) = tcp.accept().await {
                let mut request = vec![0; stream.read_u16().await.unwrap().into()];
                stream.read_exact(&mut request).await.unwrap();
                let Some(answer) = of_tcp.lock().answer(&request, false) else { continue };
                stream
                    .write_all(&[&(answer.len() as u16).to_be_bytes(), &answer[..]].concat())
                    .await
                    .unwrap();
            }
        });
        Self { address, zone, _tasks: tasks }
    }

    fn fail(&self, part: &'static str, fault: Fault) {
        self.zone.lock().fault = Some((part, fault));
    }
}

fn resolver(servers: &[&NameServer]) -> Resolver {
    let servers = servers.iter().map(|server| server.address).collect();
    let settings = ResolverSettings::parse("search none.test test");
    Resolver::new(ResolverSettings { servers, timeout: Duration::from_secs(1), ..settings })
}

async fn count(resolver: &Resolver, name: &str) -> Option<usize> {
    resolver.records(name, RecordType::SRV).await.ok().map(|records| records.len())
}

/// The addresses as one text, and whether there is a problem.
async fn resolve(book: &AddressBook, server: &NameServer, text: &str) -> (String, bool) {
    let resolved = book.resolve_with(&resolver(&[server]), vec![Address::parse(text)]).await.remove(0);
    (resolved.addresses.join(" "), resolved.problem.is_some())
}

const WEB: &str = "127.0.0.1:1 127.0.0.2:2 [::1]:1";

#[tokio::test]
async fn large_answers_come_with_edns_or_over_tcp() {
    let server = NameServer::start().await;
    let resolver = resolver(&[&server]);
    assert_eq!(count(&resolver, "many.test").await, Some(400));
    server.zone.lock().refuses_edns = true;
    assert_eq!(count(&resolver, "some.test").await, Some(40));
    server.zone.lock().refuses_edns = false;
    server.fail("", Fault::NoTcp);
    assert_eq!((count(&resolver, "some.test").await, count(&resolver, "many.test").await), (Some(40), None));
}

#[tokio::test]
async fn after_any_failure_the_next_server_is_asked() {
    futures::future::join_all(FAULTS.map(async |fault| {
        let (first, second) = (NameServer::start().await, NameServer::start().await);
        first.fail("", fault);
        let resolver = resolver(&[&first, &second]);
        assert_eq!(
            (count(&resolver, "web").await, count(&resolver, "gone").await),
            (Some(3), Some(0)),
            "{fault:?}"
        );
    }))
    .await;
}

#[tokio::test]
async fn a_failure_in_one_search_domain_is_no_answer() {
    let server = NameServer::start().await;
    let resolver = resolver(&[&server]);
    server.fail("none.test", FAULTS[0]);
    for (name, want) in
        [("web", Some(3)), ("gone", None), ("one", None), ("one.test", Some(0)), ("gone.", Some(0))]
    {
        assert_eq!(count(&resolver, name).await, want, "{name}");
    }
}

#[tokio::test]
async fn each_name_host_and_family_keeps_its_last_addresses() {
    let cases = FAULTS
        .iter()
        .flat_map(|fault| ["", "web.test", "two.test", "one.test. AAAA"].map(|part| (part, *fault)));
    futures::future::join_all(cases.map(async |(part, fault)| {
        let (server, book) = (NameServer::start().await, AddressBook::default());
        assert_eq!(resolve(&book, &server, "dnssrv+web.test.").await, (WEB.into(), false));
        server.fail(part, fault);
        assert_eq!(resolve(&book, &server, "dnssrv+web.test.").await, (WEB.into(), true), "{part} {fault:?}");
    }))
    .await;
}

#[tokio::test]
async fn the_forms_of_thanos_and_names_that_are_gone() {
    let (server, book) = (NameServer::start().await, AddressBook::default());
    for (text, want, has_problem) in [
        ("one.test:1", "one.test:1", false),
        ("dns+one:1", "127.0.0.1:1 [::1]:1", false),
        ("dnsdualstack+[::2]:1", "[::2]:1", false),
        ("dns+one", "", true),
        ("dnssrvnoa+web", "one.test:1 two.test:2", false),
        ("dnssrv+web:9", "127.0.0.1:9 127.0.0.2:9 [::1]:9", false),
        ("dnssrv+web", WEB, false),
    ] {
        assert_eq!(resolve(&book, &server, text).await, (want.into(), has_problem), "{text}");
    }
    server.zone.lock().records.remove("one.test.");
    assert_eq!(resolve(&book, &server, "dnssrv+web").await, ("127.0.0.2:2".into(), true));
    server.fail("AAAA", FAULTS[0]);
    assert_eq!(resolve(&AddressBook::default(), &server, "dns+two:1").await, ("127.0.0.2:1".into(), false));
    server.zone.lock().records.clear();
    assert_eq!(resolve(&book, &server, "dnssrv+web").await, (String::new(), true));
}
