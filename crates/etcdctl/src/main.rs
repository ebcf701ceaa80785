//! The `etcdctl` binary. The library has all of its code.

fn main() -> ! {
    api::record_commit!();
    etcdctl::main()
}
