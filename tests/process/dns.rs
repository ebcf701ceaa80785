//! A minimal DNS server for tests, which answers SRV and A queries over UDP and TCP.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

/// The header flags of a NOERROR response.
pub const FOUND: u16 = 0x8180;
/// The header flags of an NXDOMAIN response.
pub const NO_SUCH_NAME: u16 = 0x8183;

/// Priority, weight, port and target. An entry whose target is an IPv4 address is served as an A record instead.
pub type Srv = (u16, u16, u16, String);

/// Serves in background threads until the process exits, and returns the bound address.
///
/// `reply` receives the queried name and whether the query came over TCP. It returns the header flags and the records.
pub fn serve(address: &str, reply: impl Fn(&str, bool) -> (u16, Vec<Srv>) + Send + Sync + 'static) -> SocketAddr {
    // UDP and TCP share one port. With port 0, another process may hold the TCP side of the chosen port, so try again.
    let (datagrams, streams) = loop {
        let datagrams = UdpSocket::bind(address).expect("a socket for datagrams");
        match TcpListener::bind(datagrams.local_addr().expect("an address")) {
            Ok(streams) => break (datagrams, streams),
            Err(error) => assert!(address.ends_with(":0"), "{address}: {error}"),
        }
    };
    let address = datagrams.local_addr().expect("an address");
    let reply = Arc::new(reply);
    let by_tcp = reply.clone();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = datagrams.recv_from(&mut buffer) {
            let question = &buffer[..length];
            // A response with the wrong ID arrives first. The resolver must ignore it.
            let mut foreign = answer(
                question,
                FOUND,
                &[(0, 0, 1, "foreign".to_owned()), (0, 0, 1, "127.0.0.99".to_owned())],
            );
            foreign[0] ^= 1;
            let (flags, records) = reply(&name_in(question), false);
            for message in [foreign, answer(question, flags, &records)] {
                // The client may have closed its socket.
                let _ = datagrams.send_to(&message, from);
            }
        }
    });
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = streams.accept() {
            let mut length = [0; 2];
            stream.read_exact(&mut length).expect("a length");
            let mut question = vec![0; usize::from(u16::from_be_bytes(length))];
            stream.read_exact(&mut question).expect("a question");
            let (flags, records) = by_tcp(&name_in(&question), true);
            let message = answer(&question, flags, &records);
            stream.write_all(&(message.len() as u16).to_be_bytes()).expect("a length is taken");
            stream.write_all(&message).expect("an answer is taken");
        }
    });
    address
}

fn name_in(question: &[u8]) -> String {
    labels(question).join(".")
}

fn labels(question: &[u8]) -> Vec<String> {
    let (mut labels, mut at) = (Vec::new(), 12);
    while question[at] != 0 {
        let end = at + 1 + usize::from(question[at]);
        labels.push(String::from_utf8_lossy(&question[at + 1..end]).into_owned());
        at = end;
    }
    labels
}

fn answer(question: &[u8], flags: u16, records: &[Srv]) -> Vec<u8> {
    // The question ends with the type and class after the name. The EDNS record that may follow is not echoed.
    let end = 12 + labels(question).iter().map(|label| label.len() + 1).sum::<usize>() + 5;
    let (address, service) = (question[end - 3] == 1, question[end - 3] == 33);
    let mut answer = question[..end].to_vec();
    let mut count = 0;
    for (priority, weight, port, target) in records {
        let mut data = Vec::new();
        match target.parse::<Ipv4Addr>() {
            Ok(target) if address => data.extend_from_slice(&target.octets()),
            Err(_) if service => {
                for number in [priority, weight, port] {
                    data.extend_from_slice(&number.to_be_bytes());
                }
                for label in target.split('.') {
                    data.push(label.len() as u8);
                    data.extend_from_slice(label.as_bytes());
                }
                data.push(0);
            }
            _ => continue,
        }
        count += 1;
        answer.extend_from_slice(&[0xc0, 12, 0, question[end - 3], 0, 1, 0, 0, 0, 9, 0, data.len() as u8]);
        answer.extend_from_slice(&data);
    }
    answer[2..4].copy_from_slice(&flags.to_be_bytes());
    answer[6..12].copy_from_slice(&[0, count, 0, 0, 0, 0]);
    answer
}
