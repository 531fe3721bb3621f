// Spring Session's indexed repository, with a listener that records the end of each session. workloads.py describes its input.

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.Scanner;
import java.util.UUID;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.SessionDestroyedEvent;

@EnableRedisIndexedHttpSession
public class Sessions {
    @Bean
    LettuceConnectionFactory connectionFactory() {
        return new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(System.getenv("REDIS_PORT")));
    }

    @EventListener
    void record(SessionDestroyedEvent event) throws IOException {
        Files.writeString(Path.of(System.getenv("RECORD")), event.getSessionId() + "\n", StandardOpenOption.APPEND);
    }

    static <S extends Session> String perform(SessionRepository<S> sessions, String action, String argument) {
        if (action.equals("logout")) {
            sessions.deleteById(argument);
            return "ok";
        }
        S session = sessions.createSession();
        session.setAttribute("user", "visitor");
        session.setAttribute("csrfToken", UUID.randomUUID().toString());
        session.setMaxInactiveInterval(Duration.ofSeconds(Long.parseLong(argument)));
        sessions.save(session);
        return session.getId();
    }

    public static void main(String[] arguments) {
        try (var context = new AnnotationConfigApplicationContext(Sessions.class)) {
            var sessions = context.getBean(RedisIndexedSessionRepository.class);
            for (var input = new Scanner(System.in); input.hasNext(); ) {
                try {
                    System.out.println(perform(sessions, input.next(), input.next()));
                } catch (DataAccessException error) {
                    error.printStackTrace();
                    System.out.println();
                }
            }
        }
    }
}
