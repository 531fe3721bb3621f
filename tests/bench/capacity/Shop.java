// A travel shop that keeps its visitors in Spring Session, with the default repository and serializer.
// tests/bench/corpora runs it. The arguments are the port of a server, and a file with a line for each visitor.

import java.io.IOException;
import java.io.Serializable;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.UUID;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisHttpSession;

@EnableRedisHttpSession
public class Shop {
    record Customer(long id, String city, String country, ZoneId timeZone) implements Serializable {}

    record Ticket(String carrier, String flight, String origin, String destination, Instant departure) implements Serializable {}

    static <S extends Session> void visit(SessionRepository<S> sessions, Iterator<String> words) {
        S session = sessions.createSession();
        session.setAttribute("csrfToken", UUID.randomUUID().toString());
        session.setAttribute("userAgent", words.next());
        session.setAttribute("locale", Locale.forLanguageTag(words.next()));
        session.setAttribute("customer", new Customer(Long.parseLong(words.next()), words.next(), words.next(), ZoneId.of(words.next())));
        String draft = words.next();
        if (!draft.isEmpty()) {
            session.setAttribute("messageDraft", draft);
        }
        var cart = new ArrayList<Ticket>();
        while (words.hasNext()) {
            cart.add(new Ticket(words.next(), words.next(), words.next(), words.next(), Instant.parse(words.next())));
        }
        session.setAttribute("cart", cart);
        sessions.save(session);
    }

    public static void main(String[] arguments) throws IOException {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean(LettuceConnectionFactory.class, () -> new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(arguments[0])));
            context.register(Shop.class);
            context.refresh();
            var sessions = context.getBean(RedisSessionRepository.class);
            for (String line : Files.readAllLines(Path.of(arguments[1]))) {
                visit(sessions, List.of(line.split("\t", -1)).iterator());
            }
        }
    }
}
