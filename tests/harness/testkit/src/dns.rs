//! A minimal DNS server for tests, which answers SRV and A queries over UDP and TCP.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

/// The header flags of a NOERROR response.
pub const NOERROR: u16 = 0x8180;
/// The header flags of an NXDOMAIN response.
pub const NXDOMAIN: u16 = 0x8183;

/// Priority, weight, port and target. An entry whose target is an IPv4 address is served as an A record instead.
pub type Srv = (u16, u16, u16, String);

/// Serves in background threads until the process exits, and returns the bound address.
///
/// `reply` receives the queried name and whether the query came over TCP. It returns the header flags and the records.
pub fn serve(address: &str, reply: impl Fn(&str, bool) -> (u16, Vec<Srv>) + Send + Sync + 'static) -> SocketAddr {
    // UDP and TCP share one port. With port 0, another process may hold the TCP side of the chosen port, so try again.
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind(address).expect("the UDP socket binds");
        match TcpListener::bind(udp.local_addr().expect("an address")) {
            Ok(tcp) => break (udp, tcp),
            Err(error) => assert!(address.ends_with(":0"), "{address}: {error}"),
        }
    };
    let address = udp.local_addr().expect("an address");
    let reply = Arc::new(reply);
    let tcp_reply = reply.clone();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            let query = &buffer[..length];
            // A response with the wrong ID arrives first. The resolver must ignore it.
            let mut wrong_id = encode_response(
                query,
                NOERROR,
                &[(0, 0, 1, "foreign".to_owned()), (0, 0, 1, "127.0.0.99".to_owned())],
            );
            wrong_id[0] ^= 1;
            let (flags, records) = reply(&query_name(query), false);
            for message in [wrong_id, encode_response(query, flags, &records)] {
                // The client may have closed its socket.
                let _ = udp.send_to(&message, from);
            }
        }
    });
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            let mut length = [0; 2];
            stream.read_exact(&mut length).expect("a length");
            let mut query = vec![0; usize::from(u16::from_be_bytes(length))];
            stream.read_exact(&mut query).expect("a query");
            let (flags, records) = tcp_reply(&query_name(&query), true);
            let message = encode_response(&query, flags, &records);
            stream
                .write_all(&(message.len() as u16).to_be_bytes())
                .expect("the length is written");
            stream.write_all(&message).expect("the response is written");
        }
    });
    address
}

fn query_name(query: &[u8]) -> String {
    labels(query).join(".")
}

fn labels(query: &[u8]) -> Vec<String> {
    let (mut labels, mut at) = (Vec::new(), 12);
    while query[at] != 0 {
        let end = at + 1 + usize::from(query[at]);
        labels.push(String::from_utf8_lossy(&query[at + 1..end]).into_owned());
        at = end;
    }
    labels
}

fn encode_response(query: &[u8], flags: u16, records: &[Srv]) -> Vec<u8> {
    // The question ends with the type and class after the name. The EDNS record that may follow is not echoed.
    let end = 12 + labels(query).iter().map(|label| label.len() + 1).sum::<usize>() + 5;
    let (is_a_query, is_srv_query) = (query[end - 3] == 1, query[end - 3] == 33);
    let mut response = query[..end].to_vec();
    let mut count = 0;
    for (priority, weight, port, target) in records {
        let mut data = Vec::new();
        match target.parse::<Ipv4Addr>() {
            Ok(target) if is_a_query => data.extend_from_slice(&target.octets()),
            Err(_) if is_srv_query => {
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
        response.extend_from_slice(&[0xc0, 12, 0, query[end - 3], 0, 1, 0, 0, 0, 9, 0, data.len() as u8]);
        response.extend_from_slice(&data);
    }
    response[2..4].copy_from_slice(&flags.to_be_bytes());
    response[6..12].copy_from_slice(&[0, count, 0, 0, 0, 0]);
    response
}
