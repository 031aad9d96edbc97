//! Random choices, and the expansion of grammar templates.
//!
//! In a template, `{a|b|}` is one of the alternatives, which may be empty or contain more choices.
//! `{1..9}` is a number in that range, `{$text}` a short text that may stand between single quotes,
//! and `{$json}` a JSON object.

use quorate_types::SplitMix64;

const ASCII_TEXT: &str = r"{a|Ab|x y|it''s|a\\b|100%|q_|NULL|0|a`b|/* c */|a) b|-- d|sha1(x)}";
const OTHER_TEXT: &str = "{é|ß|Ärger|x😀|😀|日本|Жук|€|ı|a?|z}";

pub(crate) struct Dice {
    random: SplitMix64,
    /// Whether `{$text}` may contain characters outside ASCII.
    pub(super) allows_non_ascii: bool,
}

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        Self {
            allows_non_ascii: random.below(5) < 2,
            random,
        }
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// Expands each template with a chance of one in its number.
    pub(crate) fn some_of(&mut self, templates: &[(u64, &str)]) -> Vec<String> {
        let chosen = |(count, template): &(u64, &str)| match self.one_in(*count) {
            true => Some(self.expand(template)),
            false => None,
        };
        templates.iter().filter_map(chosen).collect()
    }

    pub(crate) fn expand(&mut self, template: &str) -> String {
        let Some((before, rest)) = template.split_once('{') else {
            return template.to_owned();
        };
        let (alternatives, after) = split_choice(rest);
        let chosen = *self.pick(&alternatives);
        let range = chosen.split_once("..");
        let range = range.and_then(|(low, high)| low.parse().ok().zip(high.parse().ok()));
        let text = match (chosen, range) {
            (_, Some::<(u64, u64)>((low, high))) => (low + self.below(high - low + 1)).to_string(),
            ("$json", _) => r#"{"k": [1, "v"]}"#.to_owned(),
            ("$text", _) if self.allows_non_ascii && !self.one_in(3) => self.expand(OTHER_TEXT),
            ("$text", _) => self.expand(ASCII_TEXT),
            _ => self.expand(chosen),
        };
        format!("{before}{text}{}", self.expand(after))
    }
}

/// Splits the text after an opening brace into the alternatives and the text after the choice.
fn split_choice(text: &str) -> (Vec<&str>, &str) {
    let (mut alternatives, mut start, mut depth) = (Vec::new(), 0, 0);
    for (index, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            '|' | '}' if depth == 0 => {
                alternatives.push(&text[start..index]);
                start = index + 1;
                if character == '}' {
                    return (alternatives, &text[start..]);
                }
            }
            _ => {}
        }
    }
    panic!("a template has no closing brace: {text}")
}
