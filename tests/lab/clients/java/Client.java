import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.stub.StreamObserver;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;

/**
 * The lab's client for jetcd. tests/lab/src/clients/library.rs describes the protocol.
 *
 * <p>A stream counts as ended when its listener gets onError or onCompleted, even if jetcd reopens it afterwards.
 */
public final class Client {
  private static final int TIMEOUT_SECONDS = 5;
  private static final int LEASE_SECONDS = 10;
  private static final ByteSequence VALUE = bytes("x".repeat(2000));

  private final String name;
  private final io.etcd.jetcd.Client client;

  private Client(String name, String endpoints) {
    this.name = name;
    String[] urls = Arrays.stream(endpoints.split(",")).map(endpoint -> "http://" + endpoint).toArray(String[]::new);
    this.client = io.etcd.jetcd.Client.builder().endpoints(urls).build();
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private void report(Object... words) {
    String text = Arrays.stream(words).map(String::valueOf).collect(Collectors.joining(" "));
    System.out.println(name + " " + text.replace('\n', ' '));
  }

  private void open(int copies) {
    try {
      client.getKVClient().get(bytes("load")).get();
      // Streams spread over the members only once all connections are ready.
      Thread.sleep(500);
      for (int copy = 0; copy < copies; copy++) {
        watch("plain" + copy, "tick", false);
      }
      for (int copy = 0; copy < copies; copy++) {
        watch("quiet" + copy, "quiet", false);
      }
      for (int copy = 0; copy < copies; copy++) {
        watch("leader" + copy, "tick", true);
      }
      for (int copy = 0; copy < copies; copy++) {
        observe("observer" + copy);
      }
      keepLease();
      report("opened");
    } catch (Exception error) {
      report("opened", error);
    }
  }

  private void watch(String stream, String key, boolean requireLeader) throws Exception {
    report("stream", stream, key);
    CompletableFuture<Void> created = new CompletableFuture<>();
    WatchOption option = WatchOption.builder().withCreateNotify(true).withRequireLeader(requireLeader).build();
    client.getWatchClient().watch(bytes(key), option, new Watch.Listener() {
      @Override
      public void onNext(WatchResponse response) {
        if (response.isCreatedNotify()) {
          created.complete(null);
        } else if (response.getEvents().isEmpty()) {
          report("empty", stream);
        }
        response.getEvents().forEach(event -> report("event", stream, event.getKeyValue().getVersion()));
      }

      @Override
      public void onError(Throwable error) {
        report("ended", stream, error);
      }

      @Override
      public void onCompleted() {
        report("ended", stream, "completed");
      }
    });
    created.get(30, SECONDS);
  }

  private void observe(String stream) {
    report("stream", stream, "election");
    client.getElectionClient().observe(bytes("election/e"), new Election.Listener() {
      @Override
      public void onNext(LeaderResponse response) {
        report("event", stream, response.getKv().getValue().toString(UTF_8));
      }

      @Override
      public void onError(Throwable error) {
        report("ended", stream, error);
      }

      @Override
      public void onCompleted() {
        report("ended", stream, "completed");
      }
    });
  }

  private void keepLease() throws Exception {
    long id = client.getLeaseClient().grant(LEASE_SECONDS).get().getID();
    report("lease", id);
    client.getLeaseClient().keepAlive(id, new StreamObserver<LeaseKeepAliveResponse>() {
      @Override
      public void onNext(LeaseKeepAliveResponse response) {}

      @Override
      public void onError(Throwable error) {
        report("ended", "keep-alive", error);
      }

      @Override
      public void onCompleted() {
        report("lost", id);
      }
    });
  }

  private void call(String method, String number) {
    CompletableFuture<?> response =
        method.equals("put") ? client.getKVClient().put(bytes("load"), VALUE) : client.getKVClient().get(bytes("load"));
    response.orTimeout(TIMEOUT_SECONDS, SECONDS).whenComplete((result, error) -> report("done", number, error == null ? "" : error));
  }

  public static void main(String[] arguments) throws IOException {
    Map<String, Client> sessions = new HashMap<>();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split(" ");
      switch (words[1]) {
        case "open" -> {
          Client session = new Client(words[0], words[3]);
          sessions.put(words[0], session);
          new Thread(() -> session.open(Integer.parseInt(words[2]))).start();
        }
        default -> sessions.get(words[0]).call(words[1], words[2]);
      }
    }
    System.exit(0);
  }
}
