import java.util.Map;
import software.amazon.awssdk.services.dynamodb.DynamoDbClient;

public class Sleep {
    private final DynamoDbClient dynamodb = DynamoDbClient.create();

    public void handleRequest(Map<String, Object> event) throws InterruptedException {
        Thread.sleep(((Number) event.get("ms")).longValue());
    }
}
