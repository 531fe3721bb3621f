import io.lettuce.core.RedisURI;
import io.lettuce.core.api.sync.RedisStringCommands;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import org.redisson.Redisson;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;

/**
 * Jedis, Lettuce, Redisson and Spring Data Redis, all at once and with their defaults:
 * Clients.java CLUSTER SINGLE..., each as HOST:PORT. availability.rs describes the phases,
 * and sentinel.rs those of: Clients.java sentinel PORTS. frozen_host.rs describes: Clients.java frozen PORTS CLIENT.
 */
public class Clients {
    static final int KEYS = 10_000;
    static final int SAMPLE = 200;
    /** Between two keys, so that the clients leave some time to the servers. */
    static final long PAUSE_NS = 1_000_000;
    static final double CALL_LIMIT_S = 3;
    static final int RECOVERY_LIMIT_S = 30;

    static final int CLIENTS = 4;
    static final CountDownLatch FILLED = new CountDownLatch(CLIENTS);
    static final CountDownLatch SERVED = new CountDownLatch(CLIENTS);
    static final CountDownLatch DONE = new CountDownLatch(CLIENTS);
    static volatile boolean errorsAllowed;
    /** The time when standard input ended, or 0. */
    static volatile long inputEnded;

    record Client(String name, UnaryOperator<String> get, BiConsumer<String, String> set) {
        void fill(int keys) {
            for (int number = 0; number < keys; number++) {
                set.accept("k" + number, "vk" + number);
            }
        }

        /** Reads each key and writes it again. Returns the longest time that this took, in seconds. */
        double exchange(int keys) {
            double longest = 0;
            for (int number = 0; number < keys; number++) {
                long began = System.nanoTime();
                String value = get.apply("k" + number);
                set.accept("k" + number, "vk" + number);
                if (!("vk" + number).equals(value)) {
                    throw new IllegalStateException("k" + number + " was " + value);
                }
                longest = Math.max(longest, secondsSince(began));
                LockSupport.parkNanos(PAUSE_NS);
            }
            return longest;
        }

        void run() {
            fill(KEYS);
            FILLED.countDown();
            double longest = 0;
            do {
                longest = Math.max(longest, exchange(KEYS));
            } while (!errorsAllowed);
            System.out.printf("%s: longest call %.3f s%n", name, longest);
            if (System.getenv("LARDER_TEST_NIGHTLY") != null && longest > CALL_LIMIT_S) {
                throw new IllegalStateException("a call took too long");
            }
            SERVED.countDown();
            while (!recovers()) {
            }
            DONE.countDown();
        }

        /** Tries some keys on all nodes. Returns whether they work and standard input had ended before. */
        boolean recovers() {
            boolean isOver = inputEnded != 0;
            RuntimeException failure = null;
            try {
                fill(SAMPLE);
                exchange(SAMPLE);
            } catch (RuntimeException error) {
                failure = error;
            }
            if (isOver && secondsSince(inputEnded) > RECOVERY_LIMIT_S) {
                throw new IllegalStateException("no recovery within " + RECOVERY_LIMIT_S + " s", failure);
            }
            return isOver && failure == null;
        }
    }

    static double secondsSince(long began) {
        return (System.nanoTime() - began) / 1e9;
    }

    static List<Client> connect(String address, boolean cluster) {
        String host = address.split(":")[0], url = "redis://" + address;
        int port = Integer.parseInt(address.split(":")[1]);

        var jedis = cluster
                ? redis.clients.jedis.RedisClusterClient.create(new HostAndPort(host, port))
                : redis.clients.jedis.RedisClient.create(host, port);

        RedisStringCommands<String, String> lettuce = cluster
                ? RedisClusterClient.create(url).connect().sync()
                : io.lettuce.core.RedisClient.create(url).connect().sync();

        Config config = new Config().setCodec(StringCodec.INSTANCE);
        if (cluster) {
            config.useClusterServers().addNodeAddress(url);
        } else {
            config.useSingleServer().setAddress(url);
        }
        var redisson = Redisson.create(config);

        var factory = cluster
                ? new LettuceConnectionFactory(new RedisClusterConfiguration(List.of(address)))
                : new LettuceConnectionFactory(new RedisStandaloneConfiguration(host, port));
        factory.afterPropertiesSet();
        factory.start();
        var spring = new StringRedisTemplate(factory).opsForValue();

        return List.of(
                new Client("Jedis", jedis::get, jedis::set),
                new Client("Lettuce", lettuce::get, lettuce::set),
                new Client("Redisson", key -> redisson.<String>getBucket(key).get(),
                        (key, value) -> redisson.getBucket(key).set(value)),
                new Client("Spring Data Redis", spring::get, spring::set));
    }

    static Client throughSentinel(String addresses) {
        var uri = RedisURI.create("redis-sentinel://secret@" + addresses + "#mymaster");
        for (RedisURI sentinel : uri.getSentinels()) {
            sentinel.setCredentialsProvider(uri.getCredentialsProvider());
        }
        var lettuce = io.lettuce.core.RedisClient.create(uri).connect().sync();
        return new Client("Lettuce", lettuce::get, lettuce::set);
    }

    static Client withTimeouts(String name, List<String> addresses) {
        if (name.equals("Jedis")) {
            var nodes = addresses.stream().map(HostAndPort::from).collect(Collectors.toSet());
            var config = DefaultJedisClientConfig.builder().timeoutMillis(1000).build();
            var jedis = redis.clients.jedis.RedisClusterClient.builder().nodes(nodes).clientConfig(config).build();
            return new Client(name, jedis::get, jedis::set);
        }
        var uris = addresses.stream().map(address -> RedisURI.create("redis://" + address + "?timeout=1s"));
        var cluster = RedisClusterClient.create(uris.toList());
        var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(1));
        cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh.build()).build());
        var lettuce = cluster.connect().sync();
        return new Client(name, lettuce::get, lettuce::set);
    }

    /** Writes some keys. After the end of standard input, it tries them until they work. */
    static void awaitRecovery(Client client) throws Exception {
        client.fill(SAMPLE);
        System.out.println("filled");
        System.in.readAllBytes();
        inputEnded = System.nanoTime();
        while (!client.recovers()) {
        }
        System.out.println(client.name() + ": ok");
    }

    public static void main(String[] addresses) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            System.err.print(thread.getName() + ": ");
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        if (addresses[0].equals("sentinel")) {
            awaitRecovery(throughSentinel(addresses[1]));
            System.exit(0);
        }
        if (addresses[0].equals("frozen")) {
            awaitRecovery(withTimeouts(addresses[2], List.of(addresses[1].split(","))));
            System.exit(0);
        }
        for (int index = 1; index < addresses.length; index++) {
            for (Client client : connect(addresses[index], false)) {
                client.fill(SAMPLE);
                client.exchange(SAMPLE);
            }
        }
        connect(addresses[0], true).forEach(client -> new Thread(client::run, client.name()).start());
        FILLED.await();
        System.out.println("filled");
        System.in.read();
        errorsAllowed = true;
        SERVED.await();
        System.out.println("served");
        while (System.in.read() != -1) {
        }
        inputEnded = System.nanoTime();
        DONE.await();
        System.out.println("java: ok");
        // Some clients have threads that run on.
        System.exit(0);
    }
}
