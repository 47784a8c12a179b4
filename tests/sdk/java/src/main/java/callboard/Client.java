package callboard;

import io.dapr.actors.ActorId;
import io.dapr.actors.client.ActorClient;
import io.dapr.actors.client.ActorProxy;
import io.dapr.actors.client.ActorProxyBuilder;
import io.dapr.client.DaprClient;
import io.dapr.client.DaprClientBuilder;
import io.dapr.client.domain.HttpExtension;
import io.dapr.client.domain.State;
import io.dapr.client.domain.TransactionalStateOperation;
import io.dapr.client.domain.TransactionalStateOperation.OperationType;
import io.dapr.utils.TypeRef;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.BooleanSupplier;

/** Uses a host through the node, step by step. It fails at the first step with an unexpected result. */
public class Client {
  private static final Map<String, Object> ANTS = Map.of("dish", "ants", "n", 1);

  private static void same(Object seen, Object expected, String what) {
    if (!Objects.equals(seen, expected)) {
      throw new IllegalStateException(what + ": " + seen + " instead of " + expected);
    }
    System.out.println("ok: " + what);
  }

  private static void until(int seconds, String what, BooleanSupplier probe) throws InterruptedException {
    Instant end = Instant.now().plus(Duration.ofSeconds(seconds));
    while (!probe.getAsBoolean()) {
      if (Instant.now().isAfter(end)) {
        throw new IllegalStateException("not within " + seconds + " s: " + what);
      }
      Thread.sleep(100);
    }
    System.out.println("ok: " + what);
  }

  /** Keys that belong to no actor. */
  private static void generalState(DaprClient dapr) {
    String store = "statestore";
    dapr.saveState(store, "bag", ANTS).block();
    State<Map<String, Object>> first = dapr.getState(store, "bag", new TypeRef<Map<String, Object>>() {}).block();
    same(first.getValue(), ANTS, "a saved value");
    dapr.saveState(store, "bag", first.getEtag(), "cake", null).block();
    boolean refused = false;
    try {
      dapr.saveState(store, "bag", first.getEtag(), "tea", null).block();
    } catch (RuntimeException expected) {
      refused = true;
    }
    same(refused, true, "an old etag is refused");
    dapr.executeStateTransaction(store, List.of(
        new TransactionalStateOperation<>(OperationType.DELETE, new State<>("bag")),
        new TransactionalStateOperation<>(OperationType.UPSERT, new State<>("table", 7, null)))).block();
    same(dapr.getState(store, "bag", String.class).block().getValue(), null, "a transaction deletes");
    same(dapr.getState(store, "table", Integer.class).block().getValue(), 7, "a transaction saves");
  }

  public static void main(String[] arguments) throws Exception {
    String app = arguments[0];
    String host = arguments[1];
    String caller = arguments[2];
    try (DaprClient dapr = new DaprClientBuilder().build(); ActorClient actors = new ActorClient()) {
      TypeRef<Map<String, Object>> object = new TypeRef<>() {};
      Map<String, Object> greeting =
          dapr.invokeMethod(app, "greet", Map.of("name", "sam"), HttpExtension.POST, object).block();
      same(greeting.get("greeting"), "hello sam", "service invocation");
      same(greeting.get("caller"), caller, "the caller's name");

      generalState(dapr);

      ActorProxyBuilder<ActorProxy> builder = new ActorProxyBuilder<>("Hobbit", ActorProxy.class, actors);
      ActorProxy frodo = builder.build(new ActorId("frodo"));
      ActorProxy sam = builder.build(new ActorId("sam"));
      // A host of the Go package registers its methods under their names in the source.
      String eat = host.equals("go") ? "Eat" : "eat";
      Map<String, Object> eaten = frodo.invokeMethod(eat, List.of(ANTS), object).block();
      same(eaten, Map.of("meals", List.of(ANTS)), "a method with a result");
      eaten = frodo.invokeMethod(eat, List.of("cake"), object).block();
      same(eaten, Map.of("meals", List.of(ANTS, "cake")), "state from call to call");
      same(sam.invokeMethod(eat + "en", object).block().get("meals"), null, "state of another actor");
      if (host.equals("go") || host.equals("rust")) {
        // They have fewer methods, or other names for them.
        System.out.println("the client is content");
        System.exit(0);
      }

      TypeRef<List<String>> texts = new TypeRef<>() {};
      java.util.function.Function<String, Integer> count = event -> Collections.frequency(
          dapr.invokeMethod(app, "events", null, HttpExtension.GET, texts).block(), event);
      frodo.invokeMethod("startReminder").block();
      until(15, "two firings of a reminder", () -> count.apply("reminder frodo second") >= 2);
      frodo.invokeMethod("stopReminder").block();
      frodo.invokeMethod("startTimer").block();
      until(15, "two ticks of a timer", () -> count.apply("timer frodo tock") >= 2);
      frodo.invokeMethod("stopTimer").block();

      boolean failed = false;
      try {
        builder.build(new ActorId("gollum")).invokeMethod("fail").block();
      } catch (RuntimeException expected) {
        failed = true;
      }
      // Over a stream, the Python package returns errors as normal answers.
      same(failed, !host.equals("stream"), "an error in a method");
      same(dapr.getMetadata().block().getId(), caller, "metadata");
      until(20, "an idle actor is deactivated", () -> count.apply("deactivate frodo") >= 1);
      eaten = frodo.invokeMethod("eaten", object).block();
      same(eaten, Map.of("meals", List.of(ANTS, "cake")), "state after deactivation");
    }
    System.out.println("the client is content");
    System.exit(0);
  }
}
