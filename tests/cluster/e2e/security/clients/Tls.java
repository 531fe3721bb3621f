import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.SslVerifyMode;
import io.lettuce.core.api.sync.RedisStringCommands;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.io.File;

/** Writes and reads keys over TLS with Lettuce. usage: Tls.java HOST PORT FOLDER node|cluster certificate|anonymous */
public class Tls {
    public static void main(String[] args) {
        RedisURI uri = RedisURI.Builder.redis(args[0], Integer.parseInt(args[1]))
                .withSsl(true).withVerifyPeer(SslVerifyMode.CA).build();
        SslOptions.Builder ssl = SslOptions.builder().trustManager(new File(args[2], "ca"));
        if (args[4].equals("certificate")) {
            ssl.keyManager(new File(args[2], "cert"), new File(args[2], "key"), null);
        }
        RedisStringCommands<String, String> commands;
        if (args[3].equals("cluster")) {
            RedisClusterClient client = RedisClusterClient.create(uri);
            client.setOptions(ClusterClientOptions.builder().sslOptions(ssl.build()).build());
            commands = client.connect().sync();
        } else {
            RedisClient client = RedisClient.create(uri);
            client.setOptions(ClientOptions.builder().sslOptions(ssl.build()).build());
            commands = client.connect().sync();
        }
        for (int number = 0; number < 30; number++) {
            commands.set("key:" + number, "java");
            if (!commands.get("key:" + number).equals("java")) {
                System.exit(1);
            }
        }
        System.exit(0);
    }
}
