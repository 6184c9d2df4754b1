import com.google.gson.Gson;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;

/** A pool of threads shares one Gson to read and write teams and their members. */
public class Load {
    static class Team {
        String name;
        List<Member> members;
    }

    static class Member {
        String name;
        Team team;
    }

    static final Gson GSON = new Gson();

    static String roundTrip(String json, Class<?> type) {
        String result = GSON.toJson(GSON.fromJson(json, type));
        if (!result.equals(json)) throw new AssertionError(result);
        return result;
    }

    public static void main(String[] arguments) throws Exception {
        var tasks = new ArrayList<Callable<String>>();
        for (int round = 0; round < 20; round++) {
            tasks.add(() -> roundTrip("{\"name\":\"red\",\"members\":[{\"name\":\"Ann\"}]}", Team.class));
            tasks.add(() -> roundTrip("{\"name\":\"Ann\",\"team\":{\"name\":\"red\"}}", Member.class));
        }
        var pool = Executors.newFixedThreadPool(4);
        var results = pool.invokeAll(tasks);
        pool.shutdown();
        for (var result : results) result.get();
        System.out.println(results.size() + " documents");
    }
}
