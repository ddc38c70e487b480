import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MINUTES;

import com.google.protobuf.ByteString;
import hearth.v1.*;
import io.grpc.*;
import io.grpc.stub.MetadataUtils;
import java.io.File;
import java.util.Base64;

/** Invokes a function over gRPC and follows its log. The arguments are FUNCTION and JSON. */
public class Client {
  public static void main(String[] args) throws Exception {
    var env = System.getenv();
    var keys = env.get("AWS_ACCESS_KEY_ID") + ":" + env.get("AWS_SECRET_ACCESS_KEY");
    var metadata = new Metadata();
    metadata.put(key("authorization"), "Basic " + Base64.getEncoder().encodeToString(keys.getBytes(UTF_8)));
    metadata.put(key("x-amz-security-token"), env.getOrDefault("AWS_SESSION_TOKEN", ""));
    var tls = TlsChannelCredentials.newBuilder().trustManager(new File(env.get("AWS_CA_BUNDLE"))).build();
    var channel = Grpc.newChannelBuilder(env.get("AWS_ENDPOINT_URL").split("://")[1], tls)
        .intercept(MetadataUtils.newAttachHeadersInterceptor(metadata)).build();
    try {
      run(channel, args[0], args[1]);
    } finally {
      channel.shutdownNow();
    }
  }

  static void run(Channel channel, String name, String payload) {
    var invocation = InvocationGrpc.newBlockingStub(channel).withDeadlineAfter(2, MINUTES);
    var request = InvokeRequest.newBuilder().setFunctionName(name).setPayload(ByteString.copyFromUtf8(payload)).build();
    System.out.println("response: " + invocation.invoke(request).getPayload().toStringUtf8());

    var tail = LogServiceGrpc.newBlockingStub(channel).withDeadlineAfter(2, MINUTES)
        .tailLogs(TailLogsRequest.newBuilder().addLogGroups("/aws/lambda/" + name).build());
    tail.next(); // The first response says that the log is being followed.
    var parts = invocation.invokeStream(request);
    var part = parts.next();
    for (; !part.hasEnd(); part = parts.next()) {
      System.out.println("streamed: " + part.getPayload().toStringUtf8());
    }
    while (true) {
      for (var event : tail.next().getEventsList()) {
        System.out.println("log: " + event.getMessage().strip());
        if (event.getMessage().startsWith("REPORT RequestId: " + part.getEnd().getRequestId())) {
          return;
        }
      }
    }
  }

  static Metadata.Key<String> key(String name) {
    return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
  }
}
