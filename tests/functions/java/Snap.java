import java.security.SecureRandom;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.crac.Context;
import org.crac.Core;
import org.crac.Resource;

public class Snap implements Resource {
    private final SecureRandom random = new SecureRandom();
    private final String init = numbers().toString();
    private final List<String> hooks = new ArrayList<>();

    public Snap() {
        Core.getGlobalContext().register(this);
    }

    private List<String> numbers() {
        return Arrays.asList("" + random.nextLong(), UUID.randomUUID().toString());
    }

    private void hook(String name) {
        if (name.equals(System.getenv("FAIL"))) throw new IllegalStateException("no way");
        hooks.add(name);
    }

    @Override
    public void beforeCheckpoint(Context<? extends Resource> context) {
        hook("before");
    }

    @Override
    public void afterRestore(Context<? extends Resource> context) {
        hook("after");
    }

    public Map<String, Object> handle(String event) {
        if (event.equals("exit")) System.exit(1);
        Map<String, Object> response = new HashMap<>();
        response.put("init", init);
        response.put("hooks", hooks);
        response.put("random", numbers());
        return response;
    }
}
