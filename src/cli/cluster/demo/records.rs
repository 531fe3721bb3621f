//! The values of the demo's shop. Like real ones, they repeat their structure, and differ in their
//! words, numbers and ids.

use larder_base::rng::Rng;

const WORDS: &str = "oak linen copper stone wool ceramic walnut glass cotton steel lamp chair kettle basket shelf blanket vase table \
    mirror bowl handmade sturdy light classic folding round narrow soft polished recycled with for and from in kitchen garden office \
    travel winter gift fits keeps holds lasts cleans easily daily small large grey green natural warm dry handle lid frame cover set";
const NAMES: &str =
    "Ada Bruno Chen Dara Emil Fatima Goran Hana Ivan Julia Kofi Lena Mateo Nora Omar Priya";
const CITIES: &str = "Lisbon Osaka Nairobi Tallinn Quito Leeds Pune Austin Ghent Perth";
/// The products on one page.
const CARDS: usize = 8;

/// Makes up values.
pub(super) struct Records {
    rng: Rng,
    words: Vec<&'static str>,
}

impl Records {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            words: WORDS.split(' ').collect(),
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.rng.next_u64() as usize % end
    }

    fn one_of(&mut self, choices: &'static str) -> &'static str {
        choices
            .split(' ')
            .nth(self.below(choices.split(' ').count()))
            .unwrap_or_default()
    }

    fn text(&mut self, word_count: usize) -> String {
        let mut words = Vec::new();
        for _ in 0..word_count {
            let number = self.below(self.words.len());
            words.push(self.words[number]);
        }
        words.join(" ")
    }

    fn id(&mut self) -> String {
        format!("{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64())
    }

    fn time(&mut self) -> String {
        format!(
            "2026-{:02}-{:02}T{:02}:{:02}:00Z",
            1 + self.below(12),
            1 + self.below(28),
            self.below(24),
            self.below(60)
        )
    }

    /// About 700 bytes of JSON.
    pub(super) fn product(&mut self, number: u32) -> String {
        let product = serde_json::json!({
            "id": number,
            "name": self.text(3),
            "description": self.text(24),
            "category": { "id": self.below(400), "name": self.text(2) },
            "price": { "amount": self.below(20_000), "currency": "EUR", "includes_tax": true },
            "stock": { "available": self.below(300), "warehouse": self.one_of(CITIES), "allows_backorders": false },
            "rating": { "average": self.below(51) as f64 / 10.0, "review_count": self.below(900) },
            "image_url": format!("https://cdn.shop.example/images/products/{}.webp", self.id()),
            "shipping": { "weight_grams": self.below(9_000), "methods": ["standard", "express", "pickup"] },
            "status": "published",
            "updated_at": self.time(),
        });
        product.to_string()
    }

    /// About 400 bytes of JSON.
    pub(super) fn user(&mut self, number: u32) -> String {
        let name = self.one_of(NAMES);
        let user = serde_json::json!({
            "id": number,
            "first_name": name,
            "email": format!("{}{number}@mail.example", name.to_lowercase()),
            "shipping_address": { "city": self.one_of(CITIES), "postal_code": self.below(99_999), "street": self.text(2) },
            "preferences": { "language": "en", "currency": "EUR", "newsletter": self.below(2) == 0 },
            "roles": ["customer"],
            "cart_id": self.id(),
            "created_at": self.time(),
            "last_login_at": self.time(),
        });
        user.to_string()
    }

    /// About 4 KB of HTML.
    pub(super) fn page(&mut self, number: u32) -> String {
        let mut page = format!(
            "<main class=\"catalog\" data-page=\"{number}\"><h1>{}</h1>\n",
            self.text(3)
        );
        for _ in 0..CARDS {
            page += &format!(
                "<article class=\"product-card\"><a class=\"product-card__link\" href=\"/products/{}\"><img loading=\"lazy\" \
                 src=\"https://cdn.shop.example/images/products/{}.webp\"><h2 class=\"product-card__name\">{}</h2></a><p>{}</p>\
                 <span class=\"price\">{}.99 EUR</span><button class=\"button button--primary\">Add to cart</button></article>\n",
                self.below(50_000),
                self.id(),
                self.text(3),
                self.text(24),
                self.below(200)
            );
        }
        page + "</main>"
    }
}
