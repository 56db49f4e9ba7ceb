//! Asks the processor for memory that will be needed soon.
//!
//! Series are scattered over memory, and waiting for one takes about as long as working on it. Unlike a load, a prefetch
//! lets the work go on. The processor has room for about ten at a time, so they are best spread over that work.
//!
//! `unsafe` is needed because stable Rust has no safe function for the instruction.

#![allow(unsafe_code)]

const CACHE_LINE_BYTES: usize = 64;
/// Beyond this, the processor itself notices that memory is read in order.
const BYTES_MAX: usize = 8 * CACHE_LINE_BYTES;

/// Starts to load a value, or the start of a long one, into the processor's cache. It follows no pointers.
#[inline(always)]
pub fn prefetch<T: ?Sized>(value: &T) {
    prefetch_from(value, size_of_val(value));
}

/// The same for some bytes from the start of a value on, which may reach beyond it.
#[inline(always)]
pub fn prefetch_from<T: ?Sized>(value: &T, bytes: usize) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let Some(last) = bytes.min(BYTES_MAX).checked_sub(1) else { return };
    let mut at = 0;
    while at < last {
        prefetch_line(start.wrapping_add(at));
        at += CACHE_LINE_BYTES;
    }
    prefetch_line(start.wrapping_add(last));
}

/// Does nothing on other processors.
#[inline(always)]
fn prefetch_line(_address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: all these processors have the instruction. It is a hint that changes no memory and cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch(_address.cast(), std::arch::x86_64::_MM_HINT_T0);
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) _address, options(readonly, nostack, preserves_flags));
    }
}

/// The same items. `prefetch` gets each of them `distance` items earlier.
#[inline]
pub fn look_ahead<I: Iterator + Clone>(
    items: I,
    distance: usize,
    prefetch: impl Fn(I::Item),
) -> impl Iterator<Item = I::Item> {
    let mut later = items.clone().fuse();
    later.by_ref().take(distance).for_each(&prefetch);
    items.inspect(move |_| later.next().map_or((), &prefetch))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn items_of_any_size_are_prefetched_once_and_at_their_distance() {
        let items = [0, 1, 63, 64, 65, 512, 5000].map(|len| vec![7u8; len]);
        for distance in [0, 2, 9] {
            let seen = RefCell::new(Vec::new());
            let note = |item: &Vec<u8>| {
                prefetch(&item[..]);
                seen.borrow_mut().push(item.clone());
            };
            let ahead = look_ahead(items.iter(), distance, note).map(|item| (item, seen.borrow().len()));
            assert!(ahead.eq(items.iter().zip((1..).map(|done| items.len().min(done + distance)))));
            assert_eq!(*seen.borrow(), items);
        }
    }
}
